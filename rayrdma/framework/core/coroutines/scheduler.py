"""Runs an actor's commands on its event loop: it starts calls, cancels them, and records how they end."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from contextlib import nullcontext
from decimal import setcontext
from functools import partial
from typing import Any
from weakref import proxy

from msgspec.structs import replace

from rayrdma.framework.core.consensus.interface import CodeUnavailable, Moment
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.coroutines.call_table import (
    DIRECT,
    MAX_QUEUED_CALLS,
    MAX_SUSPENDED_CALLS,
    NOBODY,
    REMOTE,
    SENDER,
    CallOrigin,
    CallRecord,
    CallTable,
    FailedCall,
    concurrency_group,
)
from rayrdma.framework.core.coroutines.cancellation import cancel_tree
from rayrdma.framework.core.coroutines.event_loop.failed_frames import delays_finalizer
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.refusals import refusal_in
from rayrdma.framework.core.coroutines.event_loop.tasks import Discarded, Task, close_coroutine, state_of
from rayrdma.framework.core.coroutines.muting import CutShort, run_muted
from rayrdma.framework.core.coroutines.named_calls import CALL_PREFIX, MAX_ID_CHARS, TASK_PREFIX, number_in
from rayrdma.framework.core.coroutines.protocol import (
    CALLER_GAVE_UP,
    ON_REQUEST,
    THROUGH_RAY,
    CallCancelled,
    CallSuspended,
    Tick,
)
from rayrdma.framework.core.coroutines.waiting import is_awaited
from rayrdma.framework.core.serde.calls import error_in, pack, pack_exception
from rayrdma.framework.core.serde.inputs import dump_result, with_inputs
from rayrdma.framework.core.serde.tracebacks import (
    KEPT_TRACEBACK,
    error_text,
    format_traceback,
    shortened,
)
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import enter_context, next_message_name
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.core.state_machine.methods import async_method
from rayrdma.framework.core.state_machine.outbox_records import REPLY, Message, Receiver, Timer
from rayrdma.framework.earlier import rules
from rayrdma.framework.earlier.rules import Rule
from rayrdma.model.errors import UsageError

READING_NS = 250
"""How far ``loop.time()`` advances the command's clock: enough to change a float."""
TOO_MANY_CALLS = (
    f"{MAX_SUSPENDED_CALLS:,} calls of the actor are already waiting; keep fewer in flight, for example with ray.wait"
)
QUEUE_IS_FULL = (
    f"{MAX_QUEUED_CALLS:,} calls are already queued for max_concurrency; keep fewer in flight, as with ray.wait"
)
MESSAGE_NEEDS_RESULT = "a message with then= cannot wait; let the method send its result with rayrdma.send instead"


class Scheduler:
    """The host of one actor's event loop. It refers to the state machine weakly, as the loop's tasks do.

    A *root* is a task that no other task would create again if it were run from its first line: a call, or a background
    task.

    Attributes:
        calls: the tasks of the unfinished calls, by ticket.
        finished: a counter that grows whenever a suspended call finishes. Each change re-evaluates all polls.
        with_effect: by number, the labels of the tasks whose timers have caused the latest tick's first outside effect.
            The tasks themselves would keep their results and context variables from being finalized.
        muted: the numbers of the tasks that the leader mutes in the running command (see `muting`).
    """

    def __init__(self, machine: ActorMachine, loop: ReplicatedLoop, table: CallTable) -> None:
        self._machine: ActorMachine = proxy(machine)
        self.loop, self.table, self.finished = loop, table, 0
        self.calls: dict[int, Task] = {}
        self.with_effect: dict[int, str] = {}
        self.muted: set[int] = set()
        self._tick_reason = ""
        self._outgoing_before_step, self._had_effect = 0, False
        self._deferred_by_input: dict[str, list[int]] = {}  # the tickets of the results that lack each answer
        for ticket, (_, inputs) in table.deferred.items():
            self._index_deferred(ticket, [name for name, answer in inputs.items() if not answer])
        for group, limit in table.limits.items():
            loop.semaphores.setdefault(group, asyncio.Semaphore(limit))
        if not machine.decimals.is_default:  # otherwise each task creates its own, as under asyncio
            for context in loop.context, *(task.context for task in loop.tasks.values()):
                context.run(setcontext, machine.decimals.context)

    def call_sync(self, method: Callable[..., Any], args: Any, kwargs: Any) -> bytes:
        """Execute an ordinary method while the loop is running, and then whatever it has woken."""
        with self.loop.running(self):
            self._start_parked()
            try:
                result = self.loop.context.copy().run(self._machine.run_user_code, method, args, kwargs)
                if asyncio.iscoroutine(result):
                    close_coroutine(result)
                    raise UsageError(
                        f"{method.__qualname__} returned a coroutine; make it, or its decorator, async def"
                    )
                return self._machine.pack_result(result)
            finally:
                self.loop.run_until_idle()

    def call_async(self, method: str, arguments: bytes, args: Any, kwargs: Any, message: Message | None) -> bytes:
        """Start a call of an async method. Return its result, or `CallSuspended` if it waits."""
        loop, table = self.loop, self.table
        ticket = table.take_ticket()
        caller = DIRECT if THROUGH_RAY not in kwargs else REMOTE if kwargs[THROUGH_RAY] else SENDER
        task = self.start_call(CallRecord(ticket, method, arguments, caller), (args, kwargs))
        if ticket in self.calls:
            is_queued = isinstance(task.origin, CallOrigin) and task.origin.is_queued
            reason = MESSAGE_NEEDS_RESULT if message and message.then else self.exceeded_limit(method, is_queued, 0)
            if reason:
                with loop.running(self):
                    self.abort(task, reason)
                    loop.run_until_idle()
        if (result := self.take_immediate_result(ticket)) is not None:
            return result
        if message is None or message.call:
            return pack_exception(CallSuspended(ticket))
        if table.deferred.pop(ticket, None) is not None:
            return pack_exception(UsageError(MESSAGE_NEEDS_RESULT)) if message.then else dump(None, "the result")
        _update(task, caller=NOBODY)
        return pack_exception(self._cancellation(task)) if message.then else dump(None, "the result")

    def exceeded_limit(self, method: str, is_queued: bool, added: int) -> str:
        """Return why a call of a method must not wait, or an empty string if it may.

        Args:
            is_queued: whether the call waits for ``max_concurrency``.
            added: 1 if the call has yet to start, and so is not counted anywhere; otherwise 0.
        """
        count = len(self.calls) + added
        if self.follows(rules.QUEUE_LIMIT):
            if is_queued:
                return QUEUE_IS_FULL if len(self.queue_of(self.group_of(method))) + added > MAX_QUEUED_CALLS else ""
            count -= sum(len(self.queue_of(group)) for group in self.loop.semaphores)
        return TOO_MANY_CALLS if count > MAX_SUSPENDED_CALLS else ""

    def group_of(self, method: str) -> str | None:
        """Return the concurrency group that limits the calls of a method, or None if none does."""
        cls: type = type(self._machine.value)
        function = async_method(cls, method) if self.loop.semaphores else None
        group = None if function is None else concurrency_group(function.__get__(self._machine.value, cls))
        return group if group in self.loop.semaphores else None

    def queue_of(self, group: str | None) -> Sequence[object]:
        """Return the futures of the calls that are queued in a concurrency group, the oldest first."""
        return () if group is None else self.loop.semaphores[group]._waiters or ()

    def start_call(self, record: CallRecord, loaded: Any) -> Task:
        """Run a new call until it ends or waits, and return its task. ``loaded`` has its unpacked arguments."""
        with self.loop.running(self):
            self._start_parked()
            task = self.add_call(self.loop.take_number(), record, loaded)
            task.release()
            self.loop.run_until_idle()
        return task

    def take_immediate_result(self, ticket: int) -> bytes | None:
        """Return the result of a call that has ended in its own command, whose response will have it."""
        result = self.table.take_result(ticket)
        if result is not None:
            self.finished -= 1  # nobody polls for it
            if ticket in self.table.unfetched:
                self.table.settle_failures([ticket], ())
            self._machine.execution.other_results.remove(result)
        return result

    def follow(self, ticket: int) -> int:
        """Return a new ticket that gets the result of a call with a chosen id. Cancelling it ends only that wait."""
        follower = self.table.take_ticket()
        self.defer(follower, b"", [f"{CALL_PREFIX}{ticket}"])
        return follower

    def add_call(self, number: int, record: CallRecord, loaded: Any = None) -> Task:
        """Create the parked task of a call."""
        task = self.calls[record.ticket] = self.loop.task_numbered(number)
        state = state_of(task)
        state.origin = CallOrigin(record, self._machine.value, self.loop.semaphores, loaded)
        state.label = record.method
        state.ticket = record.ticket
        return task

    def is_unfinished(self, ticket: int) -> bool:
        """Return whether a call has yet to produce its result."""
        return ticket in self.calls or ticket in self.table.deferred

    def defer(self, ticket: int, result: bytes, pending: Iterable[str]) -> None:
        """Keep a call's result back until the references with these names are settled."""
        self.table.deferred[ticket] = result, dict.fromkeys(pending, b"")
        self._index_deferred(ticket, pending)

    def _index_deferred(self, ticket: int, pending: Iterable[str]) -> None:
        for name in pending:
            self._deferred_by_input.setdefault(name, []).append(ticket)

    def on_settled(self, name: str, answer: bytes) -> None:
        """Add an answer to the results that lack it, and finish the calls whose results are complete."""
        deferred = self.table.deferred
        for ticket in filter(deferred.__contains__, self._deferred_by_input.pop(name, ())):
            result, inputs = deferred[ticket]
            inputs[name] = answer
            if all(reversed(inputs.values())):  # the last answer is the most likely to be missing
                del deferred[ticket]
                self._finish(ticket, with_inputs(result, inputs))

    def drop_deferred(self, tickets: Iterable[int], reason: str) -> None:
        """End those of these calls that only wait for the references in their results, or for another call."""
        for ticket in filter(self.table.deferred.__contains__, tickets):
            result, _ = self.table.deferred.pop(ticket)
            what = "the method has run" if result else "the call continues until rayrdma.cancel_call ends it"
            error = CallCancelled(f"{what}, but the wait for its result was cancelled, because {reason}")
            if not result:
                error.continues = True
            self._finish(ticket, pack_exception(error))

    def _finish_named(self, ticket: int, result: bytes, failure: FailedCall | None) -> None:
        """Keep the result of a call with a chosen id (N3), and give it to the callers that still wait."""
        table = self.table
        table.named.finish(ticket, result, self._machine.moment.time_ns)
        self.finished += 1
        followers = [*filter(table.deferred.__contains__, self._deferred_by_input.pop(f"{CALL_PREFIX}{ticket}", ()))]
        if any(follower in table.replies for follower in followers):  # an actor always collects its reply
            failure = None
        for follower in followers:
            del table.deferred[follower]
            self._finish(follower, result, failure)
        if failure is not None:  # `call_result` polls with the call's own ticket
            table.unfetched[ticket] = failure

    def _finish(self, ticket: int, result: bytes, failure: FailedCall | None = None) -> None:
        machine = self._machine
        machine.execution.other_results.append(result)
        if ticket in self.table.named.running:
            self._finish_named(ticket, result, failure)
        elif ticket in self.table.replies:
            sender, name = self.table.replies.pop(ticket)
            reply = Message(REPLY, pack((name, bytes(result))))
            machine.outgoing.append(Timer(next_message_name(machine), machine.moment.time_ns, 0, sender, reply))
        else:
            self.finished += 1
            self.table.add_result(ticket, result)
            if failure is not None and self.follows(rules.LOGGED_FETCHES):
                self.table.unfetched[ticket] = failure

    def withdraw(self, sender: Receiver, name: str, is_recursive: bool) -> None:
        """Cancel the suspended call that another actor knows by this name. The last argument is as in `Withdrawal`."""
        tickets = [ticket for ticket, reply in self.table.replies.items() if reply == (sender, name)]
        if is_recursive and self.follows(rules.CANCELLED_NAMED_CALLS):
            tickets += self._followed_only_by(tickets)
        self.drop_deferred(tickets, "its caller has cancelled it")
        for task in _found(self.calls, tickets):
            if call_record(task).cancelled_because:  # a second cancellation would interrupt its cleanup
                continue
            if is_recursive:
                self.cancel_tree(task)
            else:
                self.abort(task, "its caller has cancelled it")

    def _followed_only_by(self, followers: list[int]) -> list[int]:
        """Return the tickets of the calls with chosen ids for which these callers wait, and no others."""
        deferred = self.table.deferred
        names = [name for ticket in followers if ticket in deferred for name in deferred[ticket][1]]
        return [
            ticket
            for name in names
            if (ticket := number_in(name, CALL_PREFIX))
            and all(each in followers or each not in deferred for each in self._deferred_by_input[name])
        ]

    def cancel_tree(self, task: Task) -> None:
        """Cancel a task on an operator's request, with all that it awaits in this actor and in others."""
        machine = self._machine
        is_whole = self.follows(rules.WHOLE_CANCELLATIONS)
        # A withdrawal is executed like an ordinary method, for which the loop is already running.
        with self.loop.running(self) if self.loop.host is None else nullcontext():
            abort = partial(self.abort, reason=ON_REQUEST)
            cancel_tree(self.loop, task, abort, machine.outgoing, is_whole, self._passed_on)

    def _passed_on(self, ignored: Container[str]) -> set[str]:
        """Return the names of the calls that a method has returned, or that a call outside ``ignored`` takes."""
        pending = self._machine.outbox.calls.pending
        arguments = (call.inputs for name, call in pending.items() if name not in ignored)
        return set().union(*arguments, *(inputs for _, inputs in self.table.deferred.values()))

    def on_outside_call(self) -> None:
        """Record that the running task has made a ``.remote()`` call, or has called a blocking step."""
        current = self.loop.current
        if current is None:
            return
        self.table.restarts.mark_acted(current.number)
        if state_of(current).ticket in self.calls:
            _update(self.calls[state_of(current).ticket], has_called_outside=True)

    def tick(self, tick: Tick) -> None:
        """Execute a `Tick`."""
        loop, moment, self.with_effect = self.loop, self._machine.moment, {}
        self._tick_reason = tick.reason
        for ticket in tick.forget:
            self.table.take_result(ticket)
        if tick.collected or tick.uncollected:
            self.table.settle_failures(tick.collected, tick.uncollected)
        self.table.named.expire(moment.time_ns)
        self.drop_deferred(tick.cancel, tick.reason)
        with loop.running(self):
            for task in _found(loop.tasks, (*tick.abort, *tick.restart)):
                if task.cancelling() == 1:
                    self._report(task, "was cancelled again before it had finished cleaning up")
            # A caller may cancel twice, which must not interrupt the method's cleanup.
            cancelled = [task for task in _found(self.calls, tick.cancel) if not call_record(task).cancelled_because]
            for task in cancelled + _found(loop.tasks, tick.abort):
                self.abort(task, tick.reason)
            if tick.only_cancels:
                return
            for task in _found(loop.tasks, tick.restart):
                if not task.restarts:
                    self._report(task, f"was restarted from its first line, because {tick.reason}")
                task.restart()
            for task in _found(loop.tasks, tick.guarded):
                self.table.restarts.evicted[task.number] = tick.reason
                if task.restarts:  # the leader's decision counts, even if this replica once saw an effect as a leader
                    self.table.restarts.add(task.number)
            for number, family in self.roots().items() if tick.force else ():
                for task in family if number in tick.abort or number in tick.restart else ():
                    state_of(task).is_doomed = True
            if tick.due_ns:
                self._start_parked()
            loop.run_until_idle()
            if tick.due_ns:
                is_last = partial(self._ends_tick, bool(self._machine.execution.effect))
                loop.fire_timers(max(moment.time_ns, moment.clock_ns) / 1e9, {*tick.skip}, is_last)

    def _ends_tick(self, had_effect: bool, owners: list[Task]) -> bool:
        """Return whether the leader's tick ends with these timers, so that a refusal undoes no other task's I/O.

        Nobody replays such a tick: one with an effect logs the state, and one with a change outside is refused (E8).
        """
        execution = self._machine.execution
        if execution.watch is None or execution.is_replay:
            return False
        has_changed = execution.watch.has_changed()
        if execution.effect and not had_effect:
            self.with_effect = {task.number: task.label for task in owners}
        return has_changed or bool(execution.effect)

    def has_changed_outside(self) -> bool:
        """Return whether the leader's command has changed something outside the instance, and so will be refused."""
        execution = self._machine.execution
        return execution.watch is not None and not execution.is_replay and execution.watch.has_changed()

    def close_abandoned_generators(self) -> None:
        """Start the cleanup of the async generators in reference cycles, which no snapshot would include.

        Only the leader does. The state that it then logs replaces those of the followers.
        """
        loop, execution = self.loop, self._machine.execution
        may_be_abandoned = any(each.ag_frame is not None for each in loop.outlived)
        loop.outlived.clear()
        if execution.is_replay:
            return
        if may_be_abandoned:
            gc.collect()
        while loop.collected:
            execution.effect = execution.effect or "leaves an async generator in a reference cycle"
            loop.close_generator(loop.collected.pop(0), loop.context.copy())

    def _pass_generators_on(self, task: Task) -> None:
        """Give the async generators of a task that has ended to its call, or to the loop if that has ended too."""
        state = state_of(task)
        if not state.generators:
            return
        if (root := self.calls.get(state.ticket, task)) is task:
            self.loop.outlived |= state.generators
        else:
            state_of(root).generators = state.generators.union(state_of(root).generators or ())

    def _start_parked(self) -> None:
        if self.loop.parked:
            for number in sorted(self.loop.parked):
                self.loop.parked[number].release()
            self.loop.run_until_idle()

    def abort(self, task: Task, reason: str) -> None:
        """Cancel a task. The loop must be running."""
        if isinstance(task.origin, CallOrigin):
            _update(task, cancelled_because=reason)
        has_caller = isinstance(task.origin, CallOrigin) and task.origin.record.caller != NOBODY
        if not (task.cancelling() or has_caller or reason == ON_REQUEST):
            self._report(task, f"was cancelled, because {reason}")
        self.table.aborted[task.number] = None
        task.cancel()

    def _report(self, task: Task, what: str) -> None:
        self.table.add_failure(self._failure(task, what))

    def _failure(self, task: Task, what: str, error: BaseException | None = None) -> FailedCall:
        """Return the record of a task's failure. ``what`` continues a sentence about it, up to the error."""
        raised = "" if error is None else shortened(error_text(error))
        return FailedCall(
            self.id_of(task),
            " ".join(f"{self.name(task)} {what} {raised}".split()),
            raised or what,
            "" if error is None else format_traceback(error),
            self._machine.moment.time_ns,
            0 if task.began is None else task.began.time_ns,
            task.label,
            given_name(task),
        )

    def id_of(self, task: Task) -> str:
        """Return the id of an unfinished call or task (N1)."""
        is_call = isinstance(task.origin, CallOrigin)
        return self.table.named.id_of(call_record(task).ticket) if is_call else f"{TASK_PREFIX}{task.number}"

    def awaited_tickets(self) -> list[int]:
        """Return the tickets of the unfinished calls that end with their callers.

        A message has no caller, another actor outlives failures, and a call that has reached outside must not stop
        halfway.
        """
        records = (call_record(task) for ticket, task in self.calls.items() if ticket not in self.table.replies)
        return [record.ticket for record in records if record.caller != NOBODY and not record.has_called_outside]

    def roots(self) -> dict[int, list[Task]]:
        """Return each root's task followed by its descendants, by the root's number."""
        tasks = self.loop.tasks.copy()
        children = {number for task in tasks.values() for number in task.children}
        families = {number: [task] for number, task in tasks.items() if number not in children}
        for family in families.values():
            for member in family:  # the loop appends to the list
                family += _found(tasks, member.children)
        return families

    def name(self, task: Task) -> str:
        """Return a root's name for a message."""
        name = f"{type(self._machine.value).__name__}.{task.label}"
        return f"a call of {name}" if isinstance(task.origin, CallOrigin) else f"the background task {task.label}"

    def _cancellation(self, task: Task) -> CallCancelled:
        reason = call_record(task).cancelled_because or "the actor has cancelled it, or a task that it awaited"
        error = CallCancelled(f"{self.name(task)} was cancelled, because {reason}")
        if reason in (TOO_MANY_CALLS, QUEUE_IS_FULL):
            error.is_over_limit = True
        return error

    # The loop's `Host`

    def now_ns(self, is_reading: bool) -> int:
        """Return the command's time, as the patched clocks do."""
        execution, moment = self._machine.execution, self._machine.moment
        now_ns = max(moment.time_ns, moment.clock_ns, execution.clock_ns)
        if is_reading:
            execution.clock_ns = now_ns + READING_NS
        return now_ns

    def follows(self, rule: Rule) -> bool:
        """Return whether a rule holds for the running command."""
        return rule.holds_for(self._machine.moment.format)

    def mark_beginning(self, task: Task) -> Moment:
        """Record that a task starts now, and return the moment with which it would be run again."""
        if not isinstance(task.origin, CallOrigin):
            self.table.restarts.add(task.number)
        moment = self._machine.moment
        # The inputs are those of the whole command, and would stay in memory for as long as the task waits (S3).
        return replace(moment, clock_ns=max(moment.clock_ns, self._machine.execution.clock_ns), inputs={})

    def run_user_code(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a step of a coroutine, or a callback."""
        if self.muted and not self._machine.execution.is_replay:
            return self._run_if_muted(function, args)
        return self._machine.run_user_code(function, args, {})

    def _run_if_muted(self, function: Callable[..., Any], args: Any) -> Any:
        task = self.loop.current
        if task is None or task.number not in self.muted:
            return self._machine.run_user_code(function, args, {})
        try:
            return run_muted(self._machine, task.coroutine, function, args)
        except CutShort:
            reason = self._tick_reason
            if task.number not in self.loop.tasks:  # it has ended, and only its variables were being finalized
                return None
            if task.number not in self.table.aborted:
                self.abort(task, reason)
                if not isinstance(task.origin, CallOrigin):  # whoever awaits it gets an error
                    self.table.restarts.evicted[task.number] = reason
            raise asyncio.CancelledError from None
        finally:
            self.muted.update(task.children)  # such as the cleanup of an async generator

    def before_step(self) -> None:
        """Record how many messages the command has sent before a task's step, and whether it has had an effect."""
        self._outgoing_before_step, self._had_effect = len(self._machine.outgoing), bool(self._machine.execution.effect)

    def after_step(self, task: Task) -> None:
        """Record the tasks that a step has created, and whether it has acted (rule D6)."""
        restarts = self.table.restarts
        if not restarts.repeatable:
            return
        execution = self._machine.execution
        # Only a command's first effect is recorded, so each later step may have had one too. Replays need not know of
        # effects, because the leader logs the state after such a command.
        may_have_effect = (self._had_effect or execution.effect) and not execution.is_replay
        sent = self._machine.outgoing[self._outgoing_before_step :]
        if may_have_effect or (sent and any(isinstance(each, Timer) for each in sent)):
            restarts.mark_acted(task.number)
        elif task.children:
            restarts.add_children(task.number, task.children)

    def eviction_error(self, task: Task) -> CallCancelled | None:
        """Return the error of a task whose coroutine has ended, if it was evicted and must not be restarted."""
        reason = self.table.restarts.evicted.pop(task.number, None)
        if reason is None or (task.restarts and self.table.restarts.leaves_nothing(task.number)):
            return None
        if task.restarts:
            self._report(
                task,
                "was cancelled instead of restarted, because its cleanup has reached outside the "
                "actor, or a task that it created is still running",
            )
        return CallCancelled(f"{self.name(task)} was cancelled, because {reason}")

    def on_task_end(self, task: Task, outcome: BaseException) -> bool:
        """Record a call's result, or the failure of a task that nobody waits for. Return whether to free its frames."""
        self.table.aborted.pop(task.number, None)
        self._pass_generators_on(task)
        is_error = not isinstance(outcome, StopIteration | asyncio.CancelledError)
        has_frames = not isinstance(outcome, StopIteration)
        if not isinstance(task.origin, CallOrigin):
            # Whoever awaits the task may want its traceback, so that stays unless it would delay a finalizer.
            frees_frames = has_frames and (bool(self.loop.generators) or delays_finalizer(outcome))
            self.table.restarts.remove(task.number)
            if is_error and not is_awaited(task):
                self.table.add_failure(self._failure(task, "raised", outcome))
            if is_error and frees_frames and self.follows(rules.KEPT_TRACEBACKS):
                vars(outcome)[KEPT_TRACEBACK] = format_traceback(outcome)
            return frees_frames
        record = task.origin.record
        del self.calls[record.ticket]
        if record.caller != NOBODY or record.ticket in self.table.named.running:
            result, pending = self._pack(task, outcome)
            if pending:
                self.defer(record.ticket, result, pending)
            else:
                self._finish(record.ticket, result, self._failure_of_call(task, outcome, result))
        elif is_error:
            self.table.add_failure(self._failure(task, "by a message raised", outcome))
        return has_frames

    def _failure_of_call(self, task: Task, outcome: BaseException, result: bytes) -> FailedCall | None:
        """Return what to report of a call's end if no caller collects it."""
        if isinstance(outcome, StopIteration):
            return self._failure(task, f"has returned, but {error}") if (error := error_in(result)) else None
        if not isinstance(outcome, asyncio.CancelledError):
            return self._failure(task, "raised", outcome)
        record = call_record(task)
        if record.caller != DIRECT and not record.cancelled_because:
            return self._failure(task, "was cancelled by the actor's own code")
        # Only a .remote() call is meant to outlive its caller.
        if record.caller == SENDER and record.cancelled_because not in (CALLER_GAVE_UP, ON_REQUEST):
            return self._failure(task, f"was cancelled, because {record.cancelled_because}")
        return None

    def _pack(self, task: Task, outcome: BaseException) -> tuple[bytes, Collection[str]]:
        """Return what `dump_result` does, for the end of a call's task."""
        if isinstance(outcome, asyncio.CancelledError):
            outcome = self._cancellation(task)
        if not isinstance(outcome, StopIteration):
            return pack_exception(refusal_in(outcome)), ()
        try:
            return dump_result(outcome.value, self._machine.execution.new_blob)
        except Exception as error:
            self.loop.check_interruption(error)
            return pack_exception(error), ()

    def on_callback_error(self, error: BaseException) -> None:
        """Record the failure of a callback."""
        raised = shortened(error_text(error))
        text = " ".join(f"a callback raised {raised}".split())
        call_id = f"@callback-{self.table.failed + 1}"
        self.table.add_failure(FailedCall(call_id, text, raised, format_traceback(error), self._machine.moment.time_ns))

    def is_interruption(self, error: BaseException) -> bool:
        """Return whether an exception must end the command, by the rule of `ActorMachine.call`."""
        if isinstance(error, StopIteration | Discarded | CodeUnavailable | InvariantBroken):
            return isinstance(error, CodeUnavailable | InvariantBroken)
        return self._machine.is_interruptible() and find_interruption(error) is not None


def new_loop(machine: ActorMachine) -> ReplicatedLoop:
    """Return an event loop whose tasks run as methods of a state machine."""
    loop = ReplicatedLoop()
    loop.context.run(enter_context, proxy(machine))
    return loop


def given_name(task: Task) -> str:
    """Return the name that the user's code has given a task, or an empty string."""
    name = task.get_name()
    return "" if name == f"Task-{task.number}" else name[:MAX_ID_CHARS].encode(errors="backslashreplace").decode()


def _found(tasks: dict[int, Task], keys: Iterable[int]) -> list[Task]:
    return [tasks[key] for key in keys if key in tasks]


def call_record(task: Task) -> CallRecord:
    """Return the record of a call's task."""
    assert isinstance(task.origin, CallOrigin)
    return task.origin.record


def _update(task: Task, **changes: Any) -> None:
    assert isinstance(task.origin, CallOrigin)
    task.origin.record = replace(task.origin.record, **changes)
