"""Finds the non-deterministic method after replicas have diverged, by replaying their recent commands."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.serde.calls import Raised, error_class_name
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.outbox_records import OUTBOX_PREFIX


def retrace(machine: ActorMachine, before: bytes, commands: Sequence[Call]) -> list[int]:
    """Replay commands on a copy of the actor, and return for each a digest of its result and of the state after it.

    The copy starts from the snapshot ``before``. `explain_divergence` compares these lists to find the first command
    that differs.
    """
    machine = copy(machine)
    machine.restore(before)
    trace = []
    for command in commands:
        result = load(machine.call(*command))
        # Compare only the exception's class, because messages often contain memory addresses.
        if isinstance(result, Raised):
            result = error_class_name(result.text)
        trace.append(digest((result, machine.value)) ^ machine.outbox.digest())
    return trace


def explain_divergence(
    machine: ActorMachine, before: bytes, commands: Sequence[Call], theirs: Sequence[int] | None = None
) -> str:
    """Return a one-line error that explains why replicas have diverged, and names the method if it can be found.

    Args:
        before: a snapshot at which the replicas were still equal.
        commands: the commands since that snapshot, with their original timestamps and seeds.
        theirs: the result of `retrace` on a diverged replica, if available. It reveals methods that are repeatable
            within one process but differ between processes.
    """
    ours, name = retrace(machine, before, commands), type(machine.value).__name__
    if method := _first_difference(commands, ours, retrace(machine, before, commands)):
        return (
            f"{name}.{method} is not deterministic: two runs with the same state and arguments differ; "
            "use rayrdma.now() for the time and rayrdma.random() for random numbers"
        )
    if theirs is not None and (method := _first_difference(commands, ours, theirs)):
        return (
            f"{name}.{method} differs between processes: check whether it depends on the order of a set (sort it "
            "first), on a global variable, or on the node that it runs on"
        )
    return (
        f"the replicas of {name} have diverged, but no call since the last snapshot explains it; check the methods "
        "that were called earlier for uses of the time, random numbers, id(), hash() or the order of a set"
    )


def _first_difference(commands: Sequence[Call], ours: Sequence[int], theirs: Sequence[int]) -> str | None:
    for (method, _, _), a, b in zip(commands, ours, theirs, strict=True):
        if a != b:
            return method.removeprefix(OUTBOX_PREFIX)
    return None
