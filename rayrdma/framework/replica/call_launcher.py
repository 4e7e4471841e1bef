"""Starts a leader's calls to Ray and its steps, in order, once their commands are stored (rules O1, O3, O4, O8, S4).

Threads and locks: everything here runs under the replica's lock, except the wait for the storage in the background job.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, NamedTuple, TypeAlias

import ray
from ray.exceptions import TaskCancelledError

from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.coroutines.protocol import CallCancelled
from rayrdma.framework.core.serde.calls import raised_in
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver
from rayrdma.framework.outside.answers import failure
from rayrdma.framework.outside.shared_puts import SharedPuts
from rayrdma.framework.outside.submission import NO_RESULT, submit, unknown_outcome
from rayrdma.framework.replica.abandoned_steps import AbandonedSteps
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.replica.call_settler import CallKey, CallSettler
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.replica.election import HANDOVER_S
from rayrdma.framework.replica.head_waits import HeadWaits
from rayrdma.framework.replica.holder_watch import HolderWatch
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.step_thread import StepThread
from rayrdma.framework.replica.step_workers import StepWorkers
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.steady_clock import monotonic

ORDERED_HANDOVER_S = 0.25
"""Replaces `HANDOVER_S` once a later call to the same Ray actor is due, because all later calls wait meanwhile."""
SWEEP_INTERVAL_S = 1.0
START_SLICE_S = 0.02
"""How long a leader starts calls at a time. Its heartbeats and its callers need the same lock."""
STORAGE_WAIT_S = 30.0
"""How long a method that blocks waits for earlier commands to be stored. The storage may need the replica's lock."""

Route: TypeAlias = tuple[str, Receiver]
"""A sender, as in `CallKey`, and the Ray actor that it calls."""


class Due(NamedTuple):
    """A call to act on when a slot is stored. The flags are from that slot, because later ones may not be committed."""

    slot: int
    sender: str
    name: str
    is_held: bool
    is_cancelled: bool
    is_own_release: bool


class CallLauncher:
    """The `Launcher` of a replica, across its incarnations.

    Attributes:
        settler: has the calls that have been started, and logs their results.
    """

    def __init__(
        self, name: str, supervisor: ReplicaSupervisor, calls: LocalCalls, directory: Directory | None, code: CallCode
    ) -> None:
        self.actor_name = name
        self.code = code
        self.settler = CallSettler(supervisor, calls, code)
        self._supervisor = supervisor
        self._holders = HolderWatch(supervisor, self.settler, directory)
        self._step_thread = StepThread(supervisor.spec.origin, code)
        self._abandoned = AbandonedSteps(supervisor, self._cancel_abandoned)
        self._step_workers = StepWorkers(supervisor, self.settler, code, self._abandoned)
        self._puts = SharedPuts()
        self._queue: deque[Due] = deque()
        self._head_waits: HeadWaits[Due] = HeadWaits(supervisor.spec.origin, self._on_head_answers)
        self._withheld: dict[Due, None] = {}  # the calls of actors that have diverged, in order and with slot 0
        self._term: object = None
        self._orphans: dict[CallKey, float] = {}  # when to give up each call that an earlier leader may have started
        self._orphans_by_route: dict[Route, set[CallKey]] = {}  # until a later call has seen that they are settled
        self._term_began_at = 0.0
        self._sweep_at = 0.0
        self._job = Job(supervisor.spec.origin, "starting calls", self._run, SWEEP_INTERVAL_S)

    def on_progress(self) -> None:
        """Adopt the calls of earlier leaders, and start those whose commands have been verified meanwhile."""
        replica = self._supervisor.incarnation.replica
        term = replica.leader
        if term is not None and term is not self._term and term.prepared.done and replica.state.applied >= term.tail:
            self._take_news(self._executed_slot)
        if term is None and self.settler.may_have_repeatable and self._supervisor.incarnation.omega.is_superseded:
            self._job.run_in(0)
        if self._withheld:
            self._requeue_withheld(self._executed_slot)
        if self._queue:
            self._start_due()

    def start_after_commit(self) -> None:
        state = self._supervisor.incarnation.replica.state
        self._take_news(state.applied + 1)
        state.after_next_commit(self._start_due)

    def start_now(self, sender: str) -> dict[str, bytes]:
        incarnation = self._supervisor.incarnation
        applied = incarnation.replica.state.applied
        self._take_news(applied + 1)
        self._requeue_head_waits()
        if self._queue and not self._store_for_method(applied):
            raise EnvironmentProblem("the method cannot wait for its calls while the storage fails; see status()")
        overtaken: dict[CallKey, bytes] = {}
        postponed = []
        while self._queue:
            due = self._queue.popleft()
            # This command could not settle the calls that another member of the pool would overtake (O3).
            # A step's arguments may hold an idempotency key, which the method would draw anew if it ran again (S4).
            if due.sender != sender or (due.slot > applied and self._is_step(due)):
                postponed.append(due)
                continue
            if (route := self._route_with_orphans(due)) is not None:
                overtaken |= self._give_up_all(self._orphans_by_route.pop(route))
            self._act_on(due, may_block=True)
        self._step_workers.flush()
        self._queue.extend(postponed)
        return {name: error for (_, name), error in overtaken.items()}

    def _is_step(self, due: Due) -> bool:
        call = self.settler.find((due.sender, due.name))
        return call is not None and call.is_step

    def run_step(self, step: Any, arguments: bytes) -> bytes:
        incarnation = self._supervisor.incarnation
        execution = incarnation.machine.execution
        storage = self._supervisor.spec.storage
        # Nobody waits for the commands of a background task, so a restore could otherwise repeat many of its steps.
        if execution.is_first and storage is not None and not storage.flush_seconds:
            self._store_for_method(incarnation.replica.state.applied)
        return self._step_thread.run(step, arguments, execution.new_blob)

    def cancelled_steps(self) -> dict[str, str]:
        return self._step_workers.cancelled_steps()

    def run_finalizers(self, instance: Any, timeout_s: float) -> str:
        return self._step_thread.run_finalizers(instance, timeout_s, self._supervisor.spec.is_pool)

    def close(self) -> None:
        """Cancel the calls that the next leader repeats, and log the results of the others. The replica has stopped."""
        self.settler.abandon_repeated()
        self._step_workers.close()
        self._step_thread.close()
        self.settler.drain(HANDOVER_S)

    def outcome(self, name: str) -> bytes | list[Any] | None:
        return self._outcome(("", name))

    def forget(self, name: str) -> None:
        self.settler.flights.pop(("", name), None)

    def _outcome(self, key: CallKey) -> bytes | list[Any] | None:
        if key in self._orphans:  # whoever asks cannot wait for the earlier leader
            self._give_up(key)
        flight = self.settler.flights.get(key)
        return None if flight is None else flight.refs or flight.answer or None

    def _take_news(self, slot: int) -> None:
        incarnation = self._supervisor.incarnation
        execution = incarnation.machine.execution
        news = execution.call_news
        execution.call_news = []
        released = {(sender, each.name) for sender, each in news if each.is_release}
        if incarnation.replica.leader is not self._term:
            # Another replica may have led meanwhile, and have reported what is still queued as lost.
            self._term = incarnation.replica.leader
            self._queue.clear()
            self._head_waits.take()
            self._withheld.clear()
            self._orphans.clear()
            self._orphans_by_route.clear()
            self._abandoned.begin_term(self._term)
            self._term_began_at = monotonic()
            self._enqueue(slot, (key for key, _ in self.settler.pending_calls() if key not in released), released)
        self._requeue_withheld(slot)
        self._enqueue(slot, ((sender, each.name) for sender, each in news), released)
        if self._queue:
            self._job.run_in(SWEEP_INTERVAL_S)

    def _enqueue(self, slot: int, keys: Iterable[CallKey], released: set[CallKey]) -> None:
        for key in keys:
            if (call := self.settler.find(key)) is not None:  # otherwise its command was rolled back
                self._queue.append(Due(slot, *key, call.is_held, call.is_cancelled, key in released))
                if call.has_lost_waiter and not call.is_cancelled:
                    self._abandoned.watch(call.name)

    def _cancel_abandoned(self, names: list[str]) -> None:
        """Cancel some steps once the state that lacks their references is stored, and start those that are kept."""
        slot = self._executed_slot
        self._queue.extend(Due(slot, "", name, False, is_cancelled=True, is_own_release=False) for name in names)
        self._start_due()

    def _has_diverged(self, sender: str) -> bool:
        return sender in self._supervisor.incarnation.executor.verifier.differences

    def _requeue_withheld(self, slot: int) -> None:
        """Put the calls of the actors whose state has been accepted by ``slot`` ahead of their later calls."""
        for due in reversed([*self._withheld]):
            if not self._has_diverged(due.sender):
                del self._withheld[due]
                self._queue.appendleft(due._replace(slot=slot))

    def _requeue_head_waits(self) -> None:
        self._queue.extendleft(reversed(self._head_waits.take()))

    def _on_head_answers(self) -> None:
        with self._supervisor.lock:
            self._requeue_head_waits()
        self._job.run_in(0)

    def _start_due(self) -> None:
        self._act_on_due()
        if not self._queue:
            self._head_waits.forget_answers()
        self._step_workers.flush()

    def _act_on_due(self) -> None:
        replica = self._supervisor.incarnation.replica
        visible = min(replica.state.applied, next(iter(replica.state.sessions.unverified), math.inf) - 1)
        deadline = monotonic() + START_SLICE_S
        while self._queue and self._queue[0].slot <= visible and replica.leader is self._term:
            if monotonic() > deadline:
                return self._job.run_in(START_SLICE_S)
            if not self._is_stored(self._queue[0].slot, 0):
                return self._job.run_in(0)
            if self._route_with_orphans(self._queue[0]) is not None:
                return self._job.run_in(START_SLICE_S)
            self._act_on(self._queue.popleft())
        return None

    def _route_with_orphans(self, due: Due) -> Route | None:
        """Return the route of a call that is about to start, if it could overtake the calls of an earlier leader.

        Ray orders only the calls of one process, so the earlier leader's could still run, and succeed, afterwards.
        """
        call = self.settler.find((due.sender, due.name)) if self._orphans_by_route else None
        if call is None or due.is_held or not (due.is_own_release or call.is_retried) or self._has_diverged(due.sender):
            return None
        route = due.sender, call.receiver
        return route if route in self._orphans_by_route else None

    def _settle_orphans(self) -> None:
        """Take the next step towards logged outcomes for all orphans that a queued call could overtake."""
        for route in dict.fromkeys(filter(None, map(self._route_with_orphans, self._queue))):
            keys = self._orphans_by_route[route]
            if not any(map(self.settler.find, keys)):
                del self._orphans_by_route[route]
                # The command that has settled them may not be committed yet.
                self._queue[0] = self._queue[0]._replace(slot=self._executed_slot)
            elif monotonic() >= self._term_began_at + ORDERED_HANDOVER_S:
                self._give_up_all(keys)

    @property
    def _executed_slot(self) -> int:
        state = self._supervisor.incarnation.replica.state
        return state.applied + (state.uncommitted is not None)

    def _is_stored(self, slot: int, timeout: float) -> bool:
        journaler = self._supervisor.incarnation.journaler
        return journaler is None or journaler.store(slot, timeout)

    def _store_for_method(self, slot: int) -> bool:
        """Block the running method until a slot is stored. Return False if that takes too long."""
        is_stored = self._is_stored(slot, STORAGE_WAIT_S)
        journaler = self._supervisor.incarnation.journaler
        if journaler is not None and journaler.broken is not None:  # the method must not get a result from that
            raise journaler.broken
        return is_stored

    def _act_on(self, due: Due, may_block: bool = False) -> None:
        key = due.sender, due.name
        call = self.settler.find(key)
        if call is None:
            return
        if self._has_diverged(due.sender):  # the call's arguments may come from a state that nobody will keep
            self._withheld[due._replace(slot=0)] = None
        elif key in self.settler.flights:
            if due.is_cancelled:
                self._cancel(key, call)
        elif call.answer:
            is_withdrawn = call.is_cancelled and raised_in(call.answer, CallCancelled)
            self.settler.add(key, failure(TaskCancelledError()) if is_withdrawn else call.answer)
        elif due.is_cancelled and (due.is_held or call.receiver.plain):
            self.settler.add(key, failure(TaskCancelledError()))
        elif due.is_held or not call.receiver.plain or key in self._head_waits:
            return
        elif due.is_own_release or call.is_retried:
            if may_block:
                self._start(key, call)
            else:
                self._start_or_wait_for_head(due, call)
        else:
            self._orphans.setdefault(key, monotonic() + HANDOVER_S)
            if call.method:  # tasks have no order
                self._orphans_by_route.setdefault((due.sender, call.receiver), set()).add(key)

    def _start_or_wait_for_head(self, due: Due, call: OutsideCall) -> None:
        key = due.sender, due.name
        route = [(due.sender, call.receiver)] if call.method else []  # tasks have no order
        inputs = [(due.sender, name) for name in call.inputs]
        self._head_waits.attempt(due, partial(self._start, key, call), [key, *route], after=[*inputs, *route])

    def _start(self, key: CallKey, call: OutsideCall) -> None:
        try:
            if call.is_step:
                self._step_workers.add(key, call)
                return
            with self._puts.sharing(self.code.code_of(*key).version) as puts:
                outcome = self.submit(key, call) or NO_RESULT
        except Exception as error:
            self.settler.add(key, failure(error))
        else:
            self.settler.add(key, outcome, call, puts)

    def sharing_puts(self) -> AbstractContextManager[object]:
        self._job.run_in(SWEEP_INTERVAL_S)  # which releases them
        return self._puts.sharing(self.code.code_of("", "").version)

    def submit(self, key: CallKey, call: OutsideCall, **extra: Any) -> list[ray.ObjectRef]:
        """Hand a call or a message to Ray, with the code that made it."""
        with self.code.importing(*key):
            inputs = {name: answer or self._outcome((key[0], name)) for name, answer in call.inputs.items()}
            return submit(call, inputs, partial(self.code.variables, *key), **extra)

    def _cancel(self, key: CallKey, call: OutsideCall) -> None:
        flight = self.settler.flights[key]
        if flight.answer:
            return
        if call.is_step:  # it may hang for good, so the method does not wait for its end
            self.settler.add(key, failure(TaskCancelledError()))
            self._step_workers.check_soon()
        else:
            ray.cancel(flight.refs[0], force=call.is_forced and not call.method)  # Ray cannot force an actor's call

    def _give_up(self, key: CallKey) -> None:
        del self._orphans[key]
        call = self.settler.find(key)
        if call is not None and key not in self.settler.flights:
            self.settler.add(key, unknown_outcome(call))

    def _give_up_all(self, keys: set[CallKey]) -> dict[CallKey, bytes]:
        """Give up some orphans, and return the errors of those that are still pending."""
        outcomes = {key: self._outcome(key) for key in sorted(keys) if self.settler.find(key)}
        return {key: outcome for key, outcome in outcomes.items() if isinstance(outcome, bytes)}

    def _run(self) -> float:
        """Start the calls that have waited for the storage, and sweep. Return the seconds until the next run."""
        supervisor = self._supervisor
        with suppress(IndexError):
            self._is_stored(min(self._queue[0].slot, supervisor.incarnation.replica.state.applied), SWEEP_INTERVAL_S)
        with supervisor.lock:
            replica = supervisor.incarnation.replica
            if not supervisor.is_leader or replica.leader is not self._term:
                self._holders.check(())
                self._puts.release_unused()
                if not supervisor.is_leader and supervisor.incarnation.omega.is_superseded:
                    self.settler.abandon_repeated()
                    self._step_workers.check_soon()
                # A restarted incarnation that finds no calls in its snapshot never calls `on_progress`.
                return SWEEP_INTERVAL_S if self.settler.may_have_repeatable and self.settler.flights else NEVER
            has_calls = any(self.settler.pending_calls())
            if monotonic() >= self._sweep_at or not has_calls:
                self._sweep_at = monotonic() + SWEEP_INTERVAL_S
                self._sweep(self._executed_slot)
            self._settle_orphans()
            self._start_due()
            return SWEEP_INTERVAL_S if has_calls else NEVER

    def _sweep(self, slot: int) -> None:
        if not self._queue and not any(flight.puts for flight in [*self.settler.flights.values()]):
            self._puts.release_unused()
        for key in [key for key, deadline in self._orphans.items() if deadline <= monotonic()]:
            self._give_up(key)
        pending = dict(self.settler.pending_calls())
        flights = self.settler.flights
        for key in flights.keys() - pending.keys():  # an earlier leader has delivered the result
            flights.pop(key, None)
        if not self._queue:  # a pool may execute a member's deferred commands at any time, without news
            self._enqueue(slot, (key for key, call in pending.items() if call.callee and key not in flights), set())
        self._holders.check(call.holder for call in pending.values() if call.holder is not None)
