"""Replicas differ: which method is not deterministic?"""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy

from rayrdma.replication.consensus.interface import Call
from rayrdma.replication.serde.calls import Raised, error_class_name
from rayrdma.replication.serde.digest import digest
from rayrdma.replication.serde.values import load
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox_records import MAIL


def retrace(machine: ObjectMachine, before: bytes, commands: Sequence[Call]) -> list[int]:
    """What each of ``commands`` does: a digest of its answer and of the state that it leaves.

    They run on a copy that begins with the snapshot ``before``. Replicas compare these lists by `blame`.
    """
    machine = copy(machine)
    machine.restore(before)
    trace = []
    for command in commands:
        said = load(machine.call(*command))
        if isinstance(said, Raised):  # its type counts only: messages often have addresses of objects in them
            said = error_class_name(said.text)
        trace.append(digest((said, machine.value)) ^ machine.mail.digest())
    return trace


def blame(machine: ObjectMachine, before: bytes, commands: Sequence[Call], theirs: Sequence[int] | None = None) -> str:
    """Why replicas differ that were equal at the snapshot ``before``: one line that names the method.

    Args:
        commands: those since then, with the moments that they had.
        theirs: what `retrace` gave on a replica that differs; it shows what differs between processes only.
    """
    ours, name = retrace(machine, before, commands), type(machine.value).__name__
    if method := _first_difference(commands, ours, retrace(machine, before, commands)):
        return (
            f"{name}.{method} is not deterministic: on equal states, with equal arguments, it does two things; "
            "take time and random numbers from rayrdma.now() and rayrdma.random()"
        )
    if theirs is not None and (method := _first_difference(commands, ours, theirs)):
        return (
            f"{name}.{method} differs between processes: it may depend on the order of a set (sort it first), "
            "on a global variable, or on the machine it runs on"
        )
    return (
        f"replicas of {name} differ, but no method that was called since the last snapshot explains it: look for "
        "time, random numbers, id(), hash() or the order of a set in those that were called before"
    )


def _first_difference(commands: Sequence[Call], ours: Sequence[int], theirs: Sequence[int]) -> str | None:
    return next(
        (command[0].removeprefix(MAIL) for command, a, b in zip(commands, ours, theirs, strict=True) if a != b), None
    )
