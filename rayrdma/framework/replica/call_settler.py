"""Logs the results of an actor's ``.remote()`` calls with `SETTLE` commands (rule O2).

It continues when its replica no longer leads, because only this process can get the results of the calls that it began.
The exception is a call that the next leader repeats, which is cancelled here (rule D1).

Threads and locks: Ray's threads only append to a deque. A background job does the rest, and takes the replica's lock
while it reads the state or loads a result.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TypeAlias

import ray
from ray.exceptions import TaskCancelledError

from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.consensus.interface import SETTLE, StateTooLarge
from rayrdma.framework.core.coroutines.protocol import StateNotCopyable
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.serde.calls import error_in, pack
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.outside.answers import NotReady, failure, fetch_answer
from rayrdma.framework.outside.shared_puts import Put
from rayrdma.framework.replica.call_code import CallCode
from rayrdma.framework.replica.head_waits import HeadQueue
from rayrdma.framework.replica.local_calls import LocalCalls
from rayrdma.framework.replica.supervisor import ReplicaSupervisor
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.ray_support.head_requests import HeadAnswers, NeedsHead
from rayrdma.system.steady_clock import monotonic

SETTLE_JOB = "logging the results of calls"
"""The name under which `Status.failures` lists the results that wait."""
MAX_SETTLED_CALLS, MAX_SETTLED_BYTES = 256, 1 << 15
"""From how many answers, or what size of them, a command takes no more."""
SETTLE_TIMEOUT_S, SETTLE_RETRY_S = 5.0, 0.2
MAX_BLAMED_ATTEMPTS = 8
"""How often answers are sent again while each refusal ends another task. A task may ignore its cancellation."""
MAX_ROOM_DELAY_S = 10.0
"""The longest pause before answers that were refused at the size limit are sent again. Each try costs a rollback."""
DRAIN_POLL_S = 0.02

CallKey: TypeAlias = tuple[str, str]
"""The id of a pooled actor, which is empty for a stand-alone one, and the name of one of its calls."""


@dataclass(eq=False)
class Flight:
    """A call for whose result this process is responsible. That of a step has no references.

    Attributes:
        is_retried: whether a later leader starts the call again.
        inputs: the names of the calls whose references are among its arguments.
        puts: the values of its settled references, which later calls share.
        head_answers: what Ray's head has said about the actors whose handles are in its result.
    """

    refs: list[ray.ObjectRef]
    answer: bytes
    is_retried: bool = False
    is_task: bool = False
    inputs: tuple[str, ...] = ()
    puts: Sequence[Put] = ()
    head_answers: HeadAnswers = field(default_factory=HeadAnswers)


class CallSettler:
    """The settler of one replica.

    Attributes:
        flights: the calls whose results have not been logged yet.
        may_have_repeatable: whether a call that allows retries has started since `abandon_repeated`.
    """

    def __init__(self, supervisor: ReplicaSupervisor, calls: LocalCalls, code: CallCode) -> None:
        self.flights: dict[CallKey, Flight] = {}
        self.may_have_repeatable = False
        self._supervisor = supervisor
        self._calls = calls
        self._code = code
        self._waiting: dict[CallKey, str] = {}  # why each of these failed tasks stays pending until a restore
        self._without_room: dict[CallKey, Exception] = {}  # the answers that wait at the size limit (rule W7)
        self._room_delay_s = self._room_retry_at = 0.0
        self._sessions: SessionPool | None = None
        self._arrived: deque[CallKey] = deque()
        self._head = HeadQueue(supervisor.spec.origin, "looking up the actors in results")
        self._job = Job(supervisor.spec.origin, SETTLE_JOB, self._run, SETTLE_RETRY_S)

    def find(self, key: CallKey) -> OutsideCall | None:
        """Return a call if it is pending in this replica's state."""
        outbox = self._supervisor.incarnation.machine.outboxes.get(key[0])
        return None if outbox is None else outbox.calls.pending.get(key[1])

    def pending_calls(self) -> Iterator[tuple[CallKey, OutsideCall]]:
        """Yield all such calls, each actor's in order. The caller must hold the replica's lock."""
        for sender, outbox in self._supervisor.incarnation.machine.outboxes.items():
            for name, call in outbox.calls.pending.items():
                yield (sender, name), call

    def add(
        self,
        key: CallKey,
        outcome: bytes | list[ray.ObjectRef],
        call: OutsideCall | None = None,
        puts: Sequence[Put] = (),
    ) -> None:
        """Log a call's answer, or the one that the ObjectRefs of ``call`` will give."""
        if isinstance(outcome, bytes):
            self.flights[key] = Flight([], outcome)
            self._on_arrival(key)
        else:
            assert call is not None
            self.flights[key] = Flight(outcome, b"", call.is_retried, not call.method, tuple(call.inputs), puts)
            self.may_have_repeatable |= call.is_retried
            self._wait_for(outcome[-1], key)

    def expect(self, key: CallKey) -> Flight:
        """Return the flight of a step, whose answer `deliver` will bring."""
        flight = self.flights[key] = Flight([], b"", is_retried=True)
        self.may_have_repeatable = True
        return flight

    def deliver(self, key: CallKey, flight: Flight, answer: bytes) -> None:
        """Log a step's answer, unless its flight has been dropped. Any thread may call this."""
        if self.flights.get(key) is flight and not flight.answer:
            flight.answer = answer
            self._on_arrival(key)

    def abandon_repeated(self) -> None:
        """Cancel the unfinished calls that the next leader repeats, so that two attempts do not run side by side."""
        self.may_have_repeatable = False
        needed: set[CallKey] = set()
        abandoned = []
        for key, flight in reversed([*self.flights.items()]):  # a call has started after its inputs
            if flight.is_retried and not flight.answer and key not in needed:
                self.flights.pop(key, None)
                abandoned.append(flight)
            else:  # this call would fail with its inputs
                needed.update((key[0], name) for name in flight.inputs)
        # Cancel only now that all are forgotten, or a cancellation would be logged as a call's result.
        for flight in abandoned if forks.has_ray() else ():
            if flight.refs:  # a step ends with its worker
                ray.cancel(flight.refs[0], force=flight.is_task)  # a task ends as if its owner had died

    def drain(self, timeout: float) -> None:
        """Wait until the results of all flights are logged, but at most ``timeout`` seconds."""
        deadline = monotonic() + timeout
        while self.flights and monotonic() < deadline:
            time.sleep(DRAIN_POLL_S)

    def _wait_for(self, ref: ray.ObjectRef, key: CallKey) -> None:
        ref.future().add_done_callback(lambda _: self._on_arrival(key))

    def _on_arrival(self, key: CallKey) -> None:
        self._arrived.append(key)
        self._job.run_in(0)

    def _run(self) -> float:
        supervisor = self._supervisor
        with supervisor.lock:
            self._release_waiting()
            keys = [self._arrived.popleft() for _ in range(len(self._arrived))]
            started = monotonic()
            if is_retry_due := started >= self._room_retry_at:
                keys += self._without_room
                self._without_room = {}
            for key in keys if supervisor.is_leader else ():
                if self.find(key) is None:  # a blocking wait has settled it, or its command was rolled back
                    self.flights.pop(key, None)
        unsettled = dict.fromkeys(keys)
        try:
            errors = [error for batch in self._batches(unsettled) for error in self._settle(batch)]
        except ActorStopped:
            self.flights.clear()
            return NEVER
        finally:
            self._arrived.extend(key for key in unsettled if key in self.flights and key not in self._without_room)
        if is_retry_due:
            self._schedule_room_retry(monotonic() - started)
        if errors:
            raise errors[0]
        if self._without_room:
            cause = next(iter(self._without_room.values()))
            raise EnvironmentProblem(f"the results of steps or calls cannot be delivered yet, because {cause}")
        if self._waiting:  # the status shows this, and the job runs again
            raise EnvironmentProblem(next(iter(self._waiting.values())))
        return NEVER

    def _schedule_room_retry(self, spent_s: float) -> None:
        """Choose when to send the answers without room again. Callers get at least as much time as an attempt takes."""
        if self._without_room:
            self._room_delay_s = min(max(2 * self._room_delay_s, SETTLE_RETRY_S), MAX_ROOM_DELAY_S)
            self._room_retry_at = monotonic() + max(self._room_delay_s, spent_s)
        else:
            self._room_delay_s = 0.0

    def _release_waiting(self) -> None:
        """Forget the waiting tasks that another leader repeats, and settle those that were cancelled."""
        for key in [*self._waiting]:
            call = self.find(key)
            if call is None or not self._supervisor.is_leader:
                del self._waiting[key]
                self.flights.pop(key, None)
            elif call.is_cancelled:
                del self._waiting[key]
                self.add(key, failure(TaskCancelledError()))

    def _fetch(self, key: CallKey, flight: Flight) -> None:
        """Get a flight's answer, and decide whether it has to wait. Raise NotReady or NeedsHead if it is incomplete."""
        with self._supervisor.lock, self._code.importing(key[0]), flight.head_answers.deferring():
            flight.answer = flight.answer or fetch_answer(flight.refs, timeout=0)
            call = self.find(key)
            if call is not None and (reason := self.reason_to_wait(key, call, error_in(flight.answer))):
                self._waiting[key] = reason

    def reason_to_wait(self, key: CallKey, call: OutsideCall, error: str) -> str:
        """Return why a call that has failed with this error must stay pending; empty if the error is its result."""
        if call.method or call.is_cancelled or not call.is_retried:
            return ""
        return self._code.reason_to_wait(*key, error)

    def _batches(self, keys: dict[CallKey, None]) -> Iterator[dict[CallKey, bytes]]:
        """Yield the answers of some calls, one sender's at a time. Remove the keys of those that have none yet."""
        batch: dict[CallKey, bytes] = {}
        size = 0
        for key in sorted(keys, key=lambda key: key[0]):
            flight = self.flights.get(key)
            if flight is None or not (flight.refs or flight.answer):  # what has arrived was for an earlier flight
                del keys[key]
                continue
            try:
                self._fetch(key, flight)
            except NotReady as missing:
                del keys[key]
                self._wait_for(missing.ref, key)
                continue
            except NeedsHead as need:
                del keys[key]
                self._head.add(need.ask)
                self._head.add(partial(self._on_arrival, key))
                continue
            if self.flights.get(key) is not flight:  # it was abandoned meanwhile, so this may be its cancellation
                continue
            if key in self._waiting:
                del keys[key]
                continue
            if batch and (
                len(batch) >= MAX_SETTLED_CALLS or size >= MAX_SETTLED_BYTES or key[0] != next(iter(batch))[0]
            ):
                yield batch
                batch = {}
                size = 0
            batch[key] = flight.answer
            size += len(flight.answer)
        if batch:
            yield batch

    def _settle(self, batch: dict[CallKey, bytes]) -> list[Exception]:
        """Log some answers of one sender. Return the refusals of those that have to be tried again later."""
        # No attempt repeats I/O, because the leader cancels the tasks that have done any, and the one at fault (W7).
        for _ in range(MAX_BLAMED_ATTEMPTS):
            blamed = self._count_blamed()
            if (refusal := self._log(batch)) is None:
                return []
            if self._count_blamed() == blamed:
                break
        assert refusal is not None
        if len(batch) > 1:
            return [error for key, answer in batch.items() for error in self._settle({key: answer})]
        key, answer = next(iter(batch.items()))
        if isinstance(refusal, StateTooLarge) and len(answer) <= self._state_bytes(key[0]):
            self._without_room[key] = refusal
            return []
        # Such an answer would be refused again, so the waiting code gets the reason instead.
        if isinstance(refusal, UsageError) and not isinstance(refusal, StateNotCopyable):
            error = UsageError(f"the call has finished, but its result was discarded: {refusal}")
            refusal = self._log({key: failure(error)})
        return [] if refusal is None else [refusal]

    def _count_blamed(self) -> int:
        planner = self._supervisor.incarnation.executor.planner
        return 0 if planner is None else planner.blamed

    def _state_bytes(self, sender: str) -> int:
        """Return a sender's configured size limit. Unlike the limit of its node, that does not pass."""
        machine = self._supervisor.incarnation.machine
        if isinstance(machine, Pool) and (record := machine.records.get(sender)) is not None:
            return record.state_bytes
        return self._supervisor.spec.shape.state_bytes

    def _log(self, batch: dict[CallKey, bytes]) -> Exception | None:
        """Send one command, and return the error with which the leader has refused it, if any."""
        sessions = self._open_sessions()
        sender = next(iter(batch))[0]
        arguments = pack(([(name, answer) for (_, name), answer in batch.items()],), None, sessions.new_blob)
        response = sessions.call(SETTLE + (sender and f"@{sender}"), arguments, False, SETTLE_TIMEOUT_S)
        try:
            result(response)
        except NotHere:  # the sender was stopped, or has a new leader outside its pool
            pass
        except Exception as refusal:
            return refusal
        for key in batch:
            self.flights.pop(key, None)
        return None

    def _open_sessions(self) -> SessionPool:
        supervisor = self._supervisor
        replica = None if supervisor.stopped.is_set() else self._calls
        if self._sessions is None or self._sessions.replica is not replica:
            self._sessions = SessionPool(supervisor.spec.kind, LocalDialer(supervisor.log_dir), replica)
        return self._sessions
