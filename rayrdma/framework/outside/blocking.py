"""``ray.get`` and ``ray.wait`` inside a method. They need Ray only for references that are still pending (rule O4)."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import suppress
from typing import Any
from weakref import WeakSet

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.calls import error_in
from rayrdma.framework.core.serde.references import Reference
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Launcher
from rayrdma.framework.core.state_machine.outbox_records import Cancellation, OutsideCall, Settlement, Withdrawal
from rayrdma.framework.determinism.clock import advance_clock
from rayrdma.framework.earlier import rules
from rayrdma.framework.outside.answers import fetch_answer
from rayrdma.framework.outside.context import begin_effect, outside_method, running_machine
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process

MAX_FUTILE_POLLS = 1000
"""How often one call may poll a reference that cannot be settled before it returns. More is an endless loop."""
_POSTED = Cancellation("", False)
"""Keeps the place of an entry of ``outgoing`` that is already in the outbox. It changes nothing."""
_warned_classes: WeakSet[type] = per_process(WeakSet)

logger = logging.getLogger(__name__)


class Waits:
    """The waits of the running method.

    Attributes:
        polls: how often each call has been polled, by name.
        posted: how many entries of ``outgoing`` have been searched for calls to start.
        own: the names of the method's calls that were started, and are not settled.
        settled: how many of its calls are.
        puts: how often it has called ``ray.put``.
        steps: how many steps it has called, if it is a read.
    """

    def __init__(self) -> None:
        self.polls: Counter[str] = Counter()
        self.posted = 0
        self.own: set[str] = set()
        self.settled = 0
        self.puts = 0
        self.steps = 0


def get(object_refs: Any, *, timeout: float | None = None, **_: Any) -> Any:
    """Implement ``ray.get``."""
    machine = running_machine()
    if isinstance(object_refs, ray.ObjectRef):
        return get([object_refs], timeout=timeout)[0]
    pending = _pending(object_refs, timeout, "ray.get", ValueError)
    if pending and _must_ask_ray(machine, pending, timeout):
        real = _start(machine, pending)
        if not any(error_in(ref.answer) for ref in object_refs):
            with suppress(Exception):  # like Ray's own wait, this one ends at the first failure, which is raised below
                outside_method(ray.get, [*real], timeout=timeout)
        _collect(machine, real, len(real), 0)
    values = [ref.value() for ref in object_refs if ref.answer]
    if len(values) < len(object_refs):
        raise GetTimeoutError("Get timed out: some object(s) not ready.")
    return values


def wait(ray_waitables: Any, *, num_returns: int = 1, timeout: float | None = None, **_: Any) -> Any:
    """Implement ``ray.wait``."""
    machine = running_machine()
    pending = _pending(ray_waitables, timeout, "ray.wait", TypeError)
    if len({*ray_waitables}) < len(ray_waitables):
        raise ValueError("Wait requires a list of unique ray_waitables.")
    if ray_waitables and not 0 < num_returns <= len(ray_waitables):
        raise ValueError(f"num_returns must be between 1 and the number of ray_waitables, not {num_returns}.")
    if pending and len(ray_waitables) - len(pending) < num_returns and _must_ask_ray(machine, pending, timeout):
        real = _start(machine, pending)
        _collect(machine, real, num_returns - (len(ray_waitables) - len(real)), timeout)
    ready = dict.fromkeys([ref for ref in ray_waitables if ref.answer][:num_returns])
    return [*ready], [ref for ref in ray_waitables if ref not in ready]


def _pending(refs: Any, timeout: float | None, function: str, error_type: type[Exception]) -> list[Any]:
    """Check the arguments of a wait, and return the references that are not settled."""
    if not isinstance(refs, list) or not all(isinstance(ref, ray.ObjectRef) for ref in refs):
        raise error_type(f"{function} takes a list of ObjectRefs, not this {type(refs).__name__}")
    if not all(isinstance(ref, Reference) for ref in refs):
        raise UsageError(f"{function} got an ObjectRef that only this replica has; pass it to the actor as an argument")
    if timeout is not None and timeout < 0:
        raise ValueError(f"The 'timeout' argument must be nonnegative. Received {timeout}")
    return [ref for ref in refs if not ref.answer]


def waits_of(machine: ActorMachine) -> Waits:
    """Return the record of the running method's waits."""
    waits: Waits = machine.waits or Waits()
    machine.waits = waits
    return waits


def _must_ask_ray(machine: ActorMachine, pending: list[Any], timeout: float | None) -> bool:
    """Return whether a wait is an effect. A first poll is not. Raise UsageError if the method must not block."""
    refusal = _refusal(machine, pending)
    names = {ref.name for ref in pending}
    if timeout == 0:
        polls = waits_of(machine).polls
        polls.update(names)
        if max(map(polls.__getitem__, names)) <= (MAX_FUTILE_POLLS if refusal else 1):
            return False
    if not refusal:
        return True
    for entry in machine.outgoing:  # `ray.get(other.method.remote())` is refused as a whole
        if isinstance(entry, OutsideCall) and entry.name in names:
            entry.is_cancelled = True
    raise UsageError(refusal)


def _refusal(machine: ActorMachine, pending: list[Any]) -> str:
    if machine.moment is READ_MOMENT:
        return (
            "a read-only method cannot wait for an unfinished call; remove @rayrdma.read from the method, or make the "
            "call in a @rayrdma.step"
        )
    if machine.actor_id:
        return "a pooled actor cannot wait for an unfinished call, which would block its pool; create it without pool="
    return next((_cannot_block(machine, ref) for ref in pending if ref.needs_commit), "")


def _cannot_block(machine: ActorMachine, ref: Reference) -> str:
    if not rules.STEP_ADVICE.holds_for(machine.moment.format):
        return (
            f"a method cannot block for {ref.target}, which needs the result of a replicated actor; await it in an "
            "async method, or put both actors in one pool and call it directly"
        )
    return (
        f"a method cannot block for {ref.target}, which needs the result of a replicated actor or an awaited step; "
        "await it in an async method, or block inside a def function with @rayrdma.step, and call that directly"
    )


def start_calls(machine: ActorMachine) -> Launcher:
    """Start the running method's calls and its actor's earlier ones. It must have begun an effect."""
    launcher = machine.execution.launcher
    assert launcher is not None
    waits = waits_of(machine)
    for position in range(waits.posted, len(machine.outgoing)):
        entry = machine.outgoing[position]
        if isinstance(entry, OutsideCall):
            waits.own.add(entry.name)
        # The results that have resumed a coroutine may release calls. An atomic actor may still take its own back.
        if isinstance(entry, OutsideCall | Withdrawal) or (isinstance(entry, Settlement) and not machine.can_roll_back):
            machine.outbox.change_call(entry, machine.moment.time_ns)
            machine.outgoing[position] = _POSTED
    waits.posted = len(machine.outgoing)
    machine.report_calls()
    machine.execution.has_started_calls = True
    for name, error in outside_method(launcher.start_now, machine.actor_id).items():
        _settle(machine, name, error)  # in a later command, the earlier leader's result could come first
    return launcher


def _start(machine: ActorMachine, pending: list[Any]) -> dict[ray.ObjectRef, tuple[str, list[ray.ObjectRef]]]:
    """Start the calls. For each reference that remains pending, map its ObjectRef to its call's name and ObjectRefs."""
    begin_effect(machine, "blocks in ray.get or ray.wait")
    kind = type(machine.value)
    if kind not in _warned_classes:
        _warned_classes.add(kind)
        logger.warning(
            "a method of %s blocks, so a failover during it can repeat the calls that it has made; await them "
            "instead, or block inside a @rayrdma.step, which at least does not copy the state",
            kind.__name__,
        )
    launcher = start_calls(machine)
    real = {}
    for ref in pending:
        if ref.answer:  # it shares its call with an earlier one
            continue
        outcome = launcher.outcome(ref.name)
        if outcome is None:
            raise UsageError(_cannot_block(machine, ref))
        if isinstance(outcome, bytes):
            _settle(machine, ref.name, outcome)
        else:
            real[outcome[ref.index]] = ref.name, outcome
    return real


def _collect(machine: ActorMachine, real: dict[Any, tuple[str, list[Any]]], count: int, timeout: float | None) -> None:
    """Wait for ``count`` of the ObjectRefs from `_start`, and settle those that are ready."""
    if count > 0:
        ready, _ = outside_method(ray.wait, [*real], num_returns=count, timeout=timeout, fetch_local=False)
        for name, refs in dict(map(real.__getitem__, ready)).items():
            _settle(machine, name, outside_method(fetch_answer, refs))
        advance_clock(machine)


def _settle(machine: ActorMachine, name: str, answer: bytes) -> None:
    machine.fill_references(name, answer)
    waits = waits_of(machine)
    if name not in waits.own:  # a rollback makes its references pending again, so the call stays until the method ends
        machine.outgoing.append(Settlement(name, answer))
        return
    # A method that loops for hours must not accumulate its results.
    waits.own.remove(name)
    waits.settled += 1
    machine.outbox.change_call(Settlement(name, answer), machine.moment.time_ns)
    assert machine.execution.launcher is not None
    machine.execution.launcher.forget(name)
