"""The stored form of an event loop, and how its coroutines are recreated, from their first lines or their frames."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.coroutines.call_table import CallOrigin, CallRecord, CallTable
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.origins import Origin, TheActor
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, state_of
from rayrdma.framework.core.coroutines.frames.loading import link
from rayrdma.framework.core.coroutines.scheduler import Scheduler
from rayrdma.framework.core.serde.awaitables import AWAITABLE_TYPES, WithTasks
from rayrdma.framework.core.serde.digest import decompose_part, digest
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.model.regions import Record
from rayrdma.transports.blobs.records import record_decoder


class Root(Record, frozen=True):
    """A call or a background task.

    Attributes:
        began: the moment of the task's first step, without its seed; None if the task is parked.
        seed: that moment's seed, as text, because that of a message exceeds 64 bits.
        call: None for a background task, whose origin is pickled with the state.
    """

    number: int
    label: str
    began: Moment | None = None
    seed: str = ""
    call: CallRecord | None = None


class LoopRecord(Record, frozen=True):
    """An event loop at the end of a command.

    Attributes:
        roots: in the order in which they must run again, so that waiters queue up as they did.
        children: the numbers of the tasks that each task has created in its latest step.
        timers: the deadlines and numbers of each task's timers.
        undoes_changes: whether running the roots again changes attributes of the instance, which are then reset.
        has_frames: whether the state's pickle holds the coroutines themselves, so that nothing runs again.
    """

    table: CallTable
    next_number: int = 1
    roots: Sequence[Root] = ()
    children: dict[int, list[int]] = msgspec.field(default_factory=dict)
    timers: dict[int, list[tuple[float, int]]] = msgspec.field(default_factory=dict)
    undoes_changes: bool = False
    has_frames: bool = False


class Image(Record, frozen=True):
    """The part of a snapshot that holds the coroutines.

    Attributes:
        state, outbox: the instance with its tasks' origins, and the outbox, at the time of ``loop``. They are empty if
            the loop is idle, because the rest of the snapshot then has them.
        tail: the commands since that time: method, arguments and moment.
        digest: the digest of the state machine after the tail; 0 if there is no tail.
    """

    loop: LoopRecord
    state: bytes = b""
    outbox: bytes = b""
    tail: Sequence[tuple[str, bytes, Moment]] = ()
    digest: int = 0


def record_loop(loop: ReplicatedLoop, table: CallTable, roots: Collection[Task]) -> LoopRecord:
    """Return the record of a loop, in which only these roots and their descendants have survived."""
    timers = defaultdict(list)
    for number, timer in sorted(loop.timers.items()):
        timers[timer.owner].append((timer.when(), number))
    children = {number: task.children.copy() for number, task in loop.tasks.items() if task.children}
    # Calls that wait for `max_concurrency` come last, so that they do not take the places of those that are running.
    ordered = sorted(roots, key=lambda task: (getattr(task.origin, "is_queued", False), task.last_step, task.number))
    return LoopRecord(table.copy(), loop.next_number, [*map(_root, ordered)], children, dict(timers))


def record_frames(scheduler: Scheduler) -> LoopRecord:
    """Return the record of a loop whose coroutines are pickled with the state."""
    roots = [Root(number, family[0].label) for number, family in scheduler.roots().items()]
    return LoopRecord(scheduler.table.copy(), scheduler.loop.next_number, roots, has_frames=True)


def _root(task: Task) -> Root:
    call = task.origin.record if isinstance(task.origin, CallOrigin) else None
    if task.began is None:
        return Root(task.number, task.label, call=call)
    began = replace(task.began, seed=0, clock_jumps=task.began.clock_jumps.copy())
    return Root(task.number, task.label, began, str(task.began.seed), call)


def parked(root: Root) -> Root:
    """Return a root that is not run again when it is restored, but starts from its first line in the next command."""
    return replace(root, began=None, seed="")


def with_origins(actor: Any, roots: Collection[Task]) -> Callable[[Any], WithTasks]:
    """Return a function that adds the origins of an actor's background tasks to its state, for pickling."""
    origins = [(task, task.origin.substituted(actor, TheActor)) for task in roots if isinstance(task.origin, Origin)]
    return lambda state: WithTasks(state, origins)


def resume_frames(scheduler: Scheduler, record: LoopRecord) -> None:
    """Make the coroutines that were loaded with a state wait as they did."""
    loop = scheduler.loop
    loop.next_number = record.next_number
    with loop.running(scheduler):
        link(loop)
    loop.unlinked.clear()  # this frees the abandoned async generators, whose cleanup only the leader may start
    for task in loop.tasks.values():
        if isinstance(task.origin, CallOrigin):
            scheduler.calls[task.origin.record.ticket] = task


def run_again(machine: ActorMachine, scheduler: Scheduler, record: LoopRecord) -> None:
    """Recreate the coroutines of a state that has just been loaded, by running each root until it waits (rule W3).

    The roots get their original clock and seed. They print nothing, their messages are dropped, and they cannot reach
    outside the process.
    """
    loop, execution, moment = scheduler.loop, machine.execution, machine.moment
    loop.next_number = record.next_number
    loop.stored_children = {number: deque(children) for number, children in record.children.items()}
    loop.stored_timers = {number: deque(timers) for number, timers in record.timers.items()}
    for root in record.roots:
        task = loop.task_numbered(root.number) if root.call is None else scheduler.add_call(root.number, root.call)
        state_of(task).label = root.label
        if isinstance(task.origin, Origin):
            state_of(task).origin = task.origin.substituted(TheActor, machine.value)
    try:
        execution.blocks_effects, execution.was_stopped = True, False  # the guard of a muted task sets it too
        with loop.running(scheduler):
            loop.run_until_idle()
            for root in record.roots:
                if root.began is not None and root.number in loop.parked:
                    with execution.replaying(), machine.method_context(replace(root.began, seed=int(root.seed))):
                        loop.parked[root.number].release()
                        loop.run_until_idle()
                    _record_stop(execution, loop, root.number)
            with execution.replaying():
                for orphan in [task for task in loop.parked.values() if task.origin is None]:
                    orphan.cancel()  # the state refers to it, but its parent has not created it again
                loop.run_until_idle()
            _record_stop(execution, loop, 0)
    finally:
        execution.blocks_effects, machine.moment, machine.outgoing, machine.seeded_at = False, moment, [], None
        loop.stored_children, loop.stored_timers = {}, {}
    loop.next_number = max(record.next_number, *(number + 1 for number in (0, *loop.tasks, *loop.timers)))
    scheduler.table = record.table.copy()


def _record_stop(execution: Execution, loop: ReplicatedLoop, number: int) -> None:
    """Blame a root for an effect that the guard has stopped. The root may wait as before, if only its child failed."""
    if execution.was_stopped:
        execution.was_stopped = False
        loop.stopped.add(number)


def undo_changes(value: Any, original: Any) -> list[Any]:
    """Give an instance the attributes of ``original`` back, except those that its coroutines may be waiting for.

    Returns:
        The values that the instance has given up.
    """
    attributes, originals = getattr(value, "__dict__", {}), getattr(original, "__dict__", {})
    kept = {name: each for name, each in attributes.items() if _plain_digest(each, value) is None}
    restored = {}
    for name, each in originals.items():
        expected = _plain_digest(each, original)
        is_changed = name not in attributes or _plain_digest(attributes[name], value) != expected
        if is_changed and expected is not None and name not in kept:
            restored[name] = each
        elif name in attributes:
            restored[name] = attributes[name]
    final = restored | kept
    given_up = [each for name, each in attributes.items() if final.get(name) is not each]
    attributes.clear()
    attributes.update(final)
    return given_up


def attribute_digests(actor: Any) -> dict[str, int | None]:
    """Return the digest of each attribute of an instance, or None for one that `undo_changes` would leave alone."""
    return {name: _plain_digest(each, actor) for name, each in getattr(actor, "__dict__", {}).items()}


def _plain_digest(attribute: Any, actor: Any) -> int | None:
    """Return an attribute's digest, or None if it leads to anything of asyncio's or back to the actor."""

    def open_plain(part: Any) -> tuple[str, Any]:
        if part is actor or isinstance(part, AWAITABLE_TYPES):
            raise TypeError
        return decompose_part(part)

    with suppress(Exception):
        return digest(attribute, open_plain)
    return None


read_image: Callable[[bytes], Image] = record_decoder(Image)
