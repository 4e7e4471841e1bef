"""The first layer of `CoroutineMachine`: executes commands on the event loop (rule W1 in `machine`)."""

from __future__ import annotations

import gc
import math
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from contextvars import copy_context
from typing import Any

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import (
    CALL_ID,
    CLASS_VERSION,
    READ_MOMENT,
    REFUSE,
    TICK,
    UPGRADE,
    Call,
    Moment,
)
from rayrdma.framework.core.coroutines.by_id import call_with_id, cancel_by_id, forget_by_id
from rayrdma.framework.core.coroutines.call_table import CallTable
from rayrdma.framework.core.coroutines.event_loop.loop import ROUNDING_NS, ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task
from rayrdma.framework.core.coroutines.image import (
    Image,
    LoopRecord,
    resume_frames,
    run_again,
)
from rayrdma.framework.core.coroutines.protocol import THROUGH_RAY, CallSuspended, read_tick
from rayrdma.framework.core.coroutines.scheduler import Scheduler, new_loop
from rayrdma.framework.core.coroutines.tail import Tail
from rayrdma.framework.core.coroutines.variables import free_with_cycles, with_finalizers
from rayrdma.framework.core.serde.calls import pack_exception, raised_in
from rayrdma.framework.core.serde.collector import without_collections
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.dry_run import Work, dry_run_read
from rayrdma.framework.core.state_machine.execution import Watch
from rayrdma.framework.core.state_machine.methods import async_method, offers_async_methods, uses_event_loop
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import Message, Receipt
from rayrdma.version import FORMAT

_DISCARDED_MOMENT = Moment(1, 0, key=b"discarded", format=FORMAT)


class CommandLayer(ActorMachine):
    """Owns the event loop, which it replaces together with the state, and appends each command to the tail.

    Attributes:
        scheduler: the host of the event loop; None if the actor has never needed one.
        tail: the commands since the last valid base.
        obstacles: why the frames of each of the latest `blockers` cannot be copied, with the remedy, if that is known.
    """

    scheduler: Scheduler | None = None
    _close_loop: Callable[[], object] = int
    _message: Message | None = None
    _is_in_command = False
    _keeps_history = False  # whether a class without async methods gets a scheduler too, for its base and its tail
    _steps_before = 0  # the loop's step counter before the latest command
    _base: Image | None
    _blockers: list[Task] | None  # the result of `blockers`, until the next command
    _pending_loop: tuple[ReplicatedLoop, LoopRecord] | None = None  # what belongs to the next state that is set

    def _set_state(self, value: Any, version: bytes) -> None:
        if value is None and self._pending_loop is not None:  # a huge state is freed before its successor is loaded
            self.close()
            return super()._set_state(value, version)
        (loop, record), self._pending_loop = self._pending_loop or (None, None), None
        self.close()
        super()._set_state(value, version)
        self.tail, self._base, self._blockers = Tail(), None, None
        self.obstacles: dict[Task, str] = {}
        self._differing: Sequence[tuple[int, int]] = ()  # from the last `Rejection`
        self.scheduler = self._run_on_loop = None
        cls: type = type(value)
        has_calls = record is not None and (record.table.last_ticket or record.roots)
        if offers_async_methods(cls) or has_calls or self._keeps_history:
            self._start_loop(loop or new_loop(self), record or LoopRecord(CallTable()))
        return None

    def _start_loop(self, loop: ReplicatedLoop, record: LoopRecord) -> None:
        scheduler = self._add_scheduler(loop, record.table.copy())
        if record.has_frames:
            resume_frames(scheduler, record)
        else:
            run_again(self, scheduler, record)

    def _add_scheduler(self, loop: ReplicatedLoop, table: CallTable) -> Scheduler:
        self.scheduler = Scheduler(self, loop, table)
        self._base = None  # no tail has been kept since one that was installed
        self._run_on_loop = self._execute_on_loop
        self._close_loop = weakref.finalize(self, _discard, loop, type(self.value))
        return self.scheduler

    def close(self) -> None:
        """Discard the coroutines. The garbage collector would run their ``finally`` blocks with real effects."""
        self._close_loop()

    def _prepare_loop(self, image: Image | None) -> ReplicatedLoop:
        self._pending_loop = (loop := new_loop(self)), LoopRecord(CallTable()) if image is None else image.loop
        return loop

    # Commands

    def _record(self, command: Call) -> bytes:
        """Execute a command, and append it to the tail."""
        assert self.scheduler is not None
        loop, tail, self._is_in_command, self._blockers = self.scheduler.loop, self.tail, True, None
        self._steps_before = loop.steps
        try:
            result = super().call(*command)
        finally:
            self._is_in_command = False
        tail.append(command, loop.steps - self._steps_before)  # after an upgrade, this is no longer the current tail
        return result

    def has_just_run(self, task: Task) -> bool:
        """Return whether a task has taken a step in the latest command."""
        return task.last_step > self._steps_before

    def _execute_on_loop(self, method: str, arguments: bytes, args: Any, kwargs: Any) -> bytes | None:
        scheduler = self.scheduler
        cls: type = type(self.value)
        if scheduler is None or self.moment is READ_MOMENT or method in (UPGRADE, REFUSE, CLASS_VERSION):
            return None
        if method == TICK:
            tick = read_tick(args[0])
            if tick.cancel_id:
                return dump(cancel_by_id(self, scheduler, tick.cancel_id), "the result")
            if tick.forget_calls is not None:
                return dump(forget_by_id(self, scheduler, tick.forget_calls), "the result")
            if tick.only:
                owners = {timer.owner for timer in scheduler.loop.timers.values()}
                tick = replace(tick, skip=sorted(owners.difference(tick.only)))
            scheduler.tick(tick)
            return dump(None, "the result")
        if CALL_ID in kwargs:
            has_caller = self._message is None or bool(self._message.call)
            return call_with_id(self, scheduler, method, arguments, (args, kwargs), has_caller)
        if async_method(cls, method) is not None:
            return scheduler.call_async(method, arguments, args, kwargs, self._message)
        kwargs.pop(THROUGH_RAY, None)  # the caller's handle is from before an upgrade
        if not (uses_event_loop(cls) or scheduler.loop.tasks):
            return None
        return scheduler.call_sync(self._methods.get(method) or self._bind_method(method), args, kwargs)

    def _execute_message(self, message: Message, moment: Moment, is_own: bool) -> Receipt:
        self._message = message
        try:
            receipt = super()._execute_message(message, moment, is_own)
        finally:
            self._message = None
        if self.scheduler is None or not (message.call and raised_in(receipt.answer, CallSuspended)):
            return receipt
        table = self.scheduler.table
        # A coroutine that the method has woken may have blocked for the references in its result.
        if (result := table.take_result(table.last_ticket)) is not None:
            return Receipt(message.number, result)
        sender, own_address = self._addresses
        table.replies[table.last_ticket] = sender, message.call
        return Receipt(message.number, holder=own_address)

    def _defer_result(self, result: bytes, pending: Iterable[str]) -> bytes:
        message = self._message
        if self.moment is READ_MOMENT or (message is not None and message.then):
            return super()._defer_result(result, pending)
        if message is not None and not message.call:  # nobody gets the result
            return dump(None, "the result")
        # Callers wait by tickets, so even a class without async methods needs a scheduler from now on.
        scheduler = self.scheduler or self._add_scheduler(new_loop(self), CallTable())
        ticket = scheduler.table.take_ticket()
        scheduler.defer(ticket, result, pending)
        return pack_exception(CallSuspended(ticket))

    def fill_references(self, name: str, answer: bytes) -> None:
        super().fill_references(name, answer)
        if self.scheduler is not None:
            self.scheduler.on_settled(name, answer)

    def _reference_roots(self) -> list[Any]:
        return [self.value, self.scheduler and self.scheduler.loop]

    def _withdraw(self, name: str, is_recursive: bool = False) -> None:
        if self.scheduler is not None:
            self.scheduler.withdraw(self._addresses[0], name, is_recursive)

    def on_outside_call(self) -> None:
        if self.scheduler is not None:
            self.scheduler.on_outside_call()

    def try_read(self, method: str, arguments: bytes, copying: Work = nullcontext) -> bytes:
        if self.scheduler is None:
            return super().try_read(method, arguments, copying)
        self.drop_values_cached_by_reads()
        plain = ActorMachine(None, self.is_interruptible, version=self.version)  # a read cannot run the loop
        plain.replace_state(self.value, Outbox())
        plain.execution = self.execution
        return dry_run_read(plain, method, arguments, copying)

    @property
    def next_due_ns(self) -> float:
        """The log time at which the loop needs a `Tick`; infinite if it needs none."""
        if self.scheduler is None:
            return math.inf
        loop = self.scheduler.loop
        return 1 if loop.ready or loop.parked or loop.collected else max(1, loop.next_deadline * 1e9 + ROUNDING_NS)

    def keep_alive_seconds(self, moment: Moment) -> float:
        scheduler = self.scheduler
        is_waiting = scheduler and (scheduler.calls or scheduler.table.named.calls or self.next_due_ns < math.inf)
        return math.inf if is_waiting else super().keep_alive_seconds(moment)

    def digest_without_instance(self) -> int:
        return self.outbox.digest() if self.scheduler is None else self.outbox.digest() ^ self._calls_digest()

    def _calls_digest(self) -> int:
        return 0 if self.scheduler is None else self.scheduler.table.last_ticket << 20 | len(self.scheduler.calls)


def _discard(loop: ReplicatedLoop, cls: type) -> None:
    # Python 3.11 may collect garbage in the middle of a ContextVar.set(). A finalizer that then changes the same
    # context frees memory that the interrupted call still uses.
    if loop.tasks:
        copy_context().run(_discard_silently, loop, cls)


def _discard_silently(loop: ReplicatedLoop, cls: type) -> None:
    silent = ActorMachine(None)
    silent.execution.is_replay = silent.execution.blocks_effects = True
    silent.execution.add_guard()
    with silent.method_context(_DISCARDED_MOMENT):
        if (guard := silent.execution.guard) is None:
            loop.discard()
        else:
            if survivors := without_collections(_discard_guarded, loop, cls, guard):
                # These may be in reference cycles. The guard must stop their finalizers, but no others.
                gc.collect()
                guard.run(cls, free_with_cycles, (survivors,), {})
            guard.undo_changes()  # otherwise a rollback would make the very change for which a step was refused


def _discard_guarded(loop: ReplicatedLoop, cls: type, guard: Watch) -> list[object]:
    """Discard a loop, and return the objects with a finalizer that its tasks have held, and that still exist."""
    held = [*with_finalizers(loop, cls)]
    guard.run(cls, loop.discard, (), {})
    return [each for reference in held if (each := reference()) is not None]
