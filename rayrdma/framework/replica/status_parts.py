"""Builds the parts of a replica's status from its state machine.

These functions run without the replica's lock, which a slow method may hold, so they copy each collection before they
iterate over it.
"""

from __future__ import annotations

import collections
import inspect
from collections.abc import Callable
from inspect import unwrap
from itertools import pairwise
from pathlib import Path
from sys import _current_frames
from threading import Thread
from traceback import walk_stack
from types import FrameType

from msgspec.structs import replace

from rayrdma.framework.code.bundle import ClassCode, read_code
from rayrdma.framework.core.carry_over.older_code import frames_in, older_version
from rayrdma.framework.core.consensus.interface import NO_STATE
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.frames.layout import code_of
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.events import HOOKED_CALLER
from rayrdma.framework.core.state_machine.outbox import MAX_RECENT_FAILURES, Outbox
from rayrdma.framework.core.state_machine.outbox_records import Receiver
from rayrdma.framework.spec.status import ALL_MEMBERS, MailStatus, MemberStatus, PoolStatus, TaskStatus
from rayrdma.framework.watch.hook import ProfileHook

REPLICATION_SOURCE = Path(inspect.getfile(ActorMachine)).parents[1]
"""The source directory of `rayrdma.framework.core`."""
MAX_LISTED_RECEIVERS = 10
"""The maximum number of message receivers that a status lists."""
DeliveryErrorLookup = Callable[[str, Receiver], str]
"""A function that returns why a sender's messages to a receiver are delayed, or an empty string if nothing failed."""


def task_status(machine: object) -> TaskStatus:
    """Return the status of a state machine's event loop. The caller need not hold the replica's lock."""
    if not isinstance(machine, CoroutineMachine) or (scheduler := machine.scheduler) is None:
        return TaskStatus()
    calls = [*scheduler.calls.values()]
    background = {family[0] for family in scheduler.roots().values()}.difference(calls)
    counts = (dict(sorted(collections.Counter(task.label for task in tasks).items())) for tasks in (calls, background))
    awaiting = collections.Counter(
        f"{family[0].label} awaits {ref.target}"
        for family in scheduler.roots().values()
        for task in family
        if (ref := getattr(task._fut_waiter, "object_ref", None)) is not None  # type: ignore[attr-defined]
    )
    table = scheduler.table
    most_awaited = dict(awaiting.most_common(MAX_LISTED_RECEIVERS))
    older = _older_code([*scheduler.loop.tasks.values()]) if machine.may_run_older_code else {}
    return TaskStatus(next(counts), next(counts), table.failed, table.failures, most_awaited, older)


def _older_code(tasks: list[Task]) -> dict[str, dict[str, int]]:
    """Return the value of `TaskStatus.older_code`."""
    counts: collections.Counter[tuple[str, str]] = collections.Counter()
    for task in tasks:
        running = (code_of(owner) for owner in frames_in(task.coroutine))
        counts.update({(older_version(code), code.co_qualname) for code in running if older_version(code)})
    older: dict[str, dict[str, int]] = {}
    for (version, name), count in sorted(counts.items()):
        older.setdefault(version, {})[name] = count
    return older


def with_older_calls(status: TaskStatus, outbox: Outbox | None, present: str) -> TaskStatus:
    """Add the calls to Ray that other versions than ``present`` have made to `TaskStatus.older_code`."""
    calls: collections.Counter[str] = collections.Counter()
    for code, count in ({} if outbox is None else outbox.calls_by_code()).items():
        calls[read_code(code).version] += count
    del calls[present]  # as after an upgrade back to it
    older = {version: status.older_code.get(version, {}) | {".remote()": count} for version, count in calls.items()}
    return replace(status, older_code=status.older_code | older)


def code_version(machine: ActorMachine | Pool, first: ClassCode) -> str:
    """Return the value of `Status.version` for an actor that was created with the code ``first``."""
    if isinstance(machine, Pool) or machine.version == NO_STATE:
        return ""
    return (read_code(machine.version) if machine.version else first).version


def outbox_status(outboxes: dict[str, Outbox], delivery_error: DeliveryErrorLookup) -> MailStatus:
    """Return the combined status of some outboxes, which are keyed by the actor id of their sender."""
    due: collections.Counter[str] = collections.Counter()
    errors: dict[str, str] = {}
    timers, failed, failures = 0, 0, list[str]()
    for sender, outbox in outboxes.copy().items():
        timers, failed = timers + len(outbox.timers), failed + outbox.failed
        failures += outbox.failures
        due.update(call.receiver.name for call in [*outbox.calls.pending.values()])
        for receiver, messages in outbox.due.copy().items():
            name = receiver.name or "self"
            due[name] += sum(not message.call for message in messages.copy())
            errors[name] = errors.get(name) or delivery_error(sender, receiver)
    waiting = [(name, count, errors.get(name, "")) for name, count in due.most_common(MAX_LISTED_RECEIVERS)]
    return MailStatus(due.total(), timers, waiting, failed, [*dict.fromkeys(failures)][-MAX_RECENT_FAILURES:])


def pool_status(pool: Pool, members: str, delivery_error: DeliveryErrorLookup) -> PoolStatus:
    """Return the status of a pool's members.

    Args:
        members: which members to describe in detail: one actor id, `ALL_MEMBERS`, or an empty string for none.
    """
    records = pool.records.copy()
    moved = {departure.name: departure.why for departure in pool.moved.copy().values()}
    for record in records.values():
        if record.leaves:
            moved[record.name] = f"{record.leaves}; {record.trouble or 'it is being moved'}"
    selected = records.values() if members == ALL_MEMBERS else [records[members]] if members in records else []
    outboxes, no_messages = pool.outboxes.copy(), MailStatus()
    statuses = []
    for member in selected:
        outbox = outboxes.get(member.origin)
        messages = no_messages if outbox is None else outbox_status({member.origin: outbox}, delivery_error)
        version = pooled.version if (pooled := pool.classes.get(member.key)) else ""  # it may just have been upgraded
        tasks = with_older_calls(TaskStatus(), outbox, version)
        statuses.append(
            MemberStatus(member.name, member.kind, member.size, member.state_bytes, messages, version, tasks)
        )
    return PoolStatus(dict(collections.Counter(record.kind for record in records.values())), moved, statuses)


def describe_running_method(thread: Thread) -> str:
    """Return a message that names the actor's running method and its current line, or an empty string if none runs."""
    if (frame := running_method(thread)) is None:
        return ""
    return f"all calls wait for {frame.f_code.co_qualname}, at {frame.f_code.co_filename}:{frame.f_lineno}"


def running_method(thread: Thread) -> FrameType | None:
    """Return the outermost frame of the actor's running method or task, if there is one.

    The stack of ``thread`` is searched first, and then those of the other threads.
    """
    frames = _current_frames()
    runners = ActorMachine.run_user_code.__code__, ProfileHook.run.__code__, HOOKED_CALLER
    for ident in sorted(frames, key=lambda ident: ident != thread.ident):
        stack = list(walk_stack(frames[ident]))
        # A thread that is installing a snapshot is only catching up, so do not report it as a slow method.
        if any(frame.f_code is unwrap(ReplicaState.install).__code__ for frame, _ in stack):
            continue
        for (frame, _), (caller, _) in pairwise(stack):
            if caller.f_code in runners and frame.f_code not in runners and not _is_replication_code(frame):
                return frame
    return None


def _is_replication_code(frame: FrameType) -> bool:
    """Return whether a frame runs rayrdma's replication package, as opposed to a method of the actor."""
    return Path(frame.f_code.co_filename).is_relative_to(REPLICATION_SOURCE)
