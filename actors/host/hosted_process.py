"""A live process that takes turns with the other processes of its host."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Collection, Container, Iterator
from pickle import PicklingError
from types import NoneType
from typing import Any

from msgspec.structs import replace

from rayrdma.actors.by_value import dump_result
from rayrdma.actors.host.router import Mailbox
from rayrdma.actors.reports import InstanceReport, TimedDecision
from rayrdma.actors.tracing.event_log import EventLog, Recorder
from rayrdma.actors.tracing.notebook import Notebook
from rayrdma.laboratory.checks.ending import may_linger
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.model.errors import ProtocolError
from rayrdma.model.finishing import Timers, describe_unfinished, has_finished, is_only_settled
from rayrdma.model.outcomes import Outcome
from rayrdma.model.regions import Record, Value
from rayrdma.model.tasks import Completion
from rayrdma.model.trace import CameUp, Crashed, Decided, Event, Lost, Paused, Restarted, Resumed, WentDown
from rayrdma.model.waits import Change, Sleep
from rayrdma.system.process.live_process import MAX_MESSAGES_PER_STEP, SECONDS_PER_MS, LiveProcess

MAX_OPERATIONS_PER_TURN = 128
"""Shared memory responds within the call, so without this limit a loop that polls it would never yield (X3). It
also bounds the recursion in which each response issues the next queued operation.
"""
EXTRA_STEPS_PER_TURN = 4
"""A turn also handles what the process sends to itself, which saves a pass of the scheduler."""


class HostedProcess(LiveProcess):
    """One process of a host in one instance.

    ``value`` is its input, ``recorder`` is None unless the run is traced, and other arguments are those of
    `LiveProcess`.

    Attributes:
        is_down: whether the process is between `go_down` and `come_up`.
    """

    polls_remote_memories_rarely = False

    def __init__(
        self,
        *args: Any,
        value: Value,
        mailbox: Mailbox,
        recorder: Recorder | None,
        notebook: Notebook,
        duration: float | None,
        **kwargs: Any,
    ) -> None:
        if duration is not None:
            self.duration = duration
        self._recorder = recorder
        self._notebook = notebook
        mailbox.on_loss = self._record_loss
        self.is_down = False
        self._crashed_at = 0.0
        self._is_paused = False
        self._acts = 0
        self._seen_acts = self._seen_operations = 0
        self._decisions: list[TimedDecision] = []
        self._inherited_decisions = 0  # how many of them earlier incarnations have made
        self.timers = Timers() if may_linger(kwargs["protocol"]) else None
        super().__init__(*args, inbox=mailbox, outbox=mailbox, trace=recorder is not None, **kwargs)
        self.input = value
        self.mailbox = mailbox
        self.accessed = mailbox.ledger.accessed
        self._turn_began_ns = self.epoch_ns
        if self.graph is not None:  # lists with an entry for every memory would take n² words in all
            self._outstanding = defaultdict(NoneType)  # type: ignore[assignment]
            self._queued = defaultdict(NoneType)  # type: ignore[assignment]

    def _create_log(self) -> list[Event]:
        return [] if self._recorder is None else EventLog(self._recorder, self.id)

    def start_clock(self, epoch_ns: int) -> None:
        """Set the start of the round, which may come long after the process was created."""
        self.epoch_ns = self._turn_began_ns = epoch_ns

    def _has_time(self) -> bool:
        return True

    def _clock(self) -> float:
        return (time.perf_counter_ns() - self.epoch_ns) / 1e6

    def crash(self) -> None:
        """Stop the process for good. Another thread may call this in the middle of a turn."""
        if not self.stopped:
            self._crashed_at = self._now()
            self.stopped = True

    def set_paused(self, is_paused: bool) -> None:
        """Record that a pause begins or ends."""
        if is_paused != self._is_paused and self.trace is not None:
            self.trace.append((Paused if is_paused else Resumed)(self._now(), self.id))
        self._is_paused = is_paused

    def go_down(self) -> None:
        """Record that the process is down. The caller gives it no turn until `come_up`."""
        self._acts += 1
        # Closing the tasks would run their ``finally`` clauses, which must wait for the restart, as in the simulator.
        self._timers, self._pollers = [], []
        self.is_down = True
        if self.trace is not None:
            self.trace.append(WentDown(self._now(), self.id))

    def come_up(self) -> None:
        """End a downtime with a restart. A process that has not begun does so in its next turn."""
        self._acts += 1
        self.is_down = False
        if self.trace is not None:
            self.trace.append(CameUp(self._now(), self.id))
        if self._main is not None:
            self.crash_and_restart(None)

    def lose_messages(self, also_unhandled: bool) -> None:
        """Record the loss of the messages that the process has missed, and of those that it had yet to handle."""
        mailbox = self.mailbox
        for envelopes in (mailbox.envelopes, mailbox.missed) if also_unhandled else (mailbox.missed,):
            for envelope in envelopes:
                self._record_loss(envelope.sender, self.id, envelope.payload)  # type: ignore[arg-type]
            envelopes.clear()

    def _record_loss(self, sender: int, to: int, message: Record) -> None:
        if self.trace is not None:
            self.trace.append(Lost(self._now(), sender, to, message))

    def note(self, what: str, value: Any) -> None:
        value = self._recorded_note(value)
        if self.stopped:
            return
        if self.log is not None:
            self._acts += 1
            super().note(what, value)
        if self.instead is None:
            time_ms = self._clock()
            self._notebook.samples.add(what, time_ms, self.id, value)
            if self.log is None:
                self._notebook.keep(time_ms * SECONDS_PER_MS, self.id, what, value)

    def write_all(self, memories: Collection[int], region: str, register: int, value: Any) -> list[Completion[Outcome]]:
        memories = [self._party(memory, "memory", len(self.memories)) for memory in memories]
        return super().write_all(memories, region, *self._checked_write(region, register, value))

    def write_each(self, region: str, register: int, value: Any, need: int) -> Completion[Outcome]:
        return super().write_each(region, *self._checked_write(region, register, value), need)

    def _checked_write(self, region: str, register: int, value: Any) -> tuple[int, Any]:
        """Apply the checks of `_post` to a write that may bypass it, as one call to all memories."""
        assert self.boundary is not None
        self._check_register(region, register)
        return self._integer(register, "a register"), self.boundary.stored(self.id, self.regions[region], value)

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._acts += 1
        if self.timers is not None:
            self.timers.add(sleep, self.has_begun and self.has_finished)
        super()._start_timer(sleep, duration)

    def _on_decide(self) -> None:
        decided_ns = time.perf_counter_ns()  # first, because a decision over shm takes only microseconds
        if self.stopped:  # the process has crashed earlier in this turn
            self.decided = False
        elif self.instead is None:  # as in the simulator, a Byzantine process makes no decision
            self.decided_ns = decided_ns
            self._record_decision(self.decision)
            self.record_spending()
            self.mailbox.ledger.mark_decision(decided_ns - self.epoch_ns)

    def _record_decision(self, value: Value) -> None:
        self._acts += 1
        inherited = self._decisions[: self._inherited_decisions]
        if any((event.value, event.slot) == (value, self.slot) for _, event in inherited):
            return  # after a restart, a process may repeat its decision
        at_ns = self.decided_ns - self.epoch_ns
        event = Decided(at_ns / 1e9, self.id, value, self.decision_depth, self.slot)
        if self.log is not None:
            self.log.append(event)
        # The latency of a single decision omits the time that the round took to reach this process.
        self._decisions.append(TimedDecision(at_ns, event if self.slot else replace(event, time=self.elapsed())))

    def crash_and_restart(self, writes: int | None) -> None:
        """Simulate a crash and a restart: rerun the protocol with the first ``writes`` to stable storage, or all."""
        assert self._main is not None
        self._acts += 1
        self._inherited_decisions = len(self._decisions)
        self._main.fence()
        self.restart(writes)
        self._timers, self._pollers = [], []
        if self.trace is not None:
            self.trace.append(Restarted(self._now(), self.id, len(self.stable.written)))
        self.protocol = self._kind(self)
        self._main = self.start(self.protocol.propose(self.input))

    def record_spending(self) -> None:
        """Count what the latest turn has spent. Call this before the next turn."""
        self.mailbox.ledger.record(self._turn_began_ns - self.epoch_ns, self.signatures.made)

    @property
    def has_begun(self) -> bool:
        """Whether the process has had its first turn."""
        return self._main is not None

    def take_turn(self) -> bool:
        """Start the protocol, or handle all events that have arrived. Return whether another turn is due at once."""
        self._turn_began_ns = time.perf_counter_ns()
        self._last_prompt_operation = self._posted + MAX_OPERATIONS_PER_TURN
        envelopes = self.mailbox.envelopes
        arrived = len(envelopes)
        if self._main is None:
            self.begin(self.input)
        elif self.has_exited:  # the operations that it has not awaited still take effect
            self._poll_memories()
        else:
            self.step()
        # Handling every message keeps a flood from delaying the messages behind it for more than one turn.
        steps_left = EXTRA_STEPS_PER_TURN + arrived // MAX_MESSAGES_PER_STEP
        while not self.has_exited:
            is_flooding_itself = len(envelopes) > arrived + MAX_MESSAGES_PER_STEP
            if is_flooding_itself or not (steps_left and (envelopes or self.ready)):
                return bool(envelopes or self.ready or self._postponed or self._omega.leader != self._seen_leader)
            self.step()
            steps_left -= 1
        return bool(self._postponed)

    def discard_messages(self) -> None:
        """Take the messages that reach a process between its return and its restart, which forgets them."""
        while self.mailbox.envelopes:
            self.step()

    def poll_device(self) -> bool:
        """Take the responses that have arrived, and return whether there were any."""
        self._turn_began_ns = time.perf_counter_ns()
        has_responses = self._poll_memories()
        self.record_spending()  # a response issues the next operation that was queued for its memory
        return has_responses

    def _decode(self, payload: Any) -> Record:
        return payload  # type: ignore[no-any-return]  # the router has decoded it

    def take_activity(self) -> tuple[int, int]:
        """Return how much the process has done since the previous call.

        Returns:
            A count of its messages, changes of memories, notes, timers, decisions and restarts, and the number of its
            operations, which includes reads.
        """
        acts = self.mailbox.delivered + self.mailbox.ledger.messages + self._changes + self._acts
        news = acts - self._seen_acts, self._posted - self._seen_operations
        self._seen_acts, self._seen_operations = acts, self._posted
        return news

    @property
    def may_expect(self) -> bool:
        """Whether `is_expecting` can be true before the next event. This visits no timers."""
        may_step = self._timers or self._is_paused or self.is_down or self.mailbox.envelopes
        return bool(may_step) and not self.has_exited

    @property
    def is_expecting(self) -> bool:
        """Whether the process has a step ahead that needs no message and no change of a memory."""
        has_timer = any(sleep.waiter is not None for _, _, sleep, _ in self._timers)
        return not self.has_exited and (has_timer or self._is_paused or self.is_down or bool(self.mailbox.envelopes))

    def is_idle(self, dead_memories: Container[int]) -> bool:
        """Return whether only a message, a change of a memory or a new leader could make the process take a step."""
        if self.stopped or (self.is_down and self.has_returned):
            return True
        if self._postponed or not all(memory in dead_memories for memory in self._pending):
            return False
        has_seen_leader = self._omega.leader == self._seen_leader
        return self.has_exited or (self.has_begun and has_seen_leader and not (self.ready or self.is_expecting))

    def awaited_polls(self) -> list[Change]:
        """Return the waits of the tasks that watch a memory."""
        return [] if self.has_exited else [change for _, change, _ in self._pollers]

    def unreceived(self) -> Iterator[tuple[int, Record]]:
        """Yield the messages that have arrived and that the protocol has not asked for, with their senders."""
        return ((sender, message) for arrivals in self._inbox.values() for _, sender, message, _ in arrivals)

    @property
    def has_returned(self) -> bool:
        """Whether the protocol's code has returned in the current incarnation."""
        return self._main is not None and self._main.done

    @property
    def has_finished(self) -> bool:
        """Whether the process has done all that the round requires of it."""
        return has_finished(self.protocol, self.has_returned)

    @property
    def is_only_settled(self) -> bool:
        """Whether the process makes the round linger."""
        return self.timers is not None and not self.stopped and is_only_settled(self.protocol, self.has_returned)

    @property
    def awaits_new_timer(self) -> bool:
        """Whether the process awaits a new timer, in a round that can linger."""
        return self.timers is not None and not self.stopped and self.timers.awaits_new()

    def report(self, id: int, origin_ns: int, refused_by_devices: int) -> InstanceReport:
        """Return the process's outcome so far.

        Args:
            id: its id. A behaviour can change the attribute.
            origin_ns: the start of the round by the wall clock, or 0 if all hosts share ``epoch_ns``.
        """
        return InstanceReport(
            process=id,
            decisions=tuple(self._decisions),
            stopped=self.stopped,
            has_returned=self.has_returned,
            has_finished=self.has_finished,
            waiting_for="its first turn" if self._main is None else describe_unfinished(self._main),
            holdup=Holdup.SLOW_ACTOR if self._main is None else None,
            events=None if self.log is None else self._pack_events(id, self.log),
            signatures=(self.signatures.made, self.signatures.verified),
            refusals=self.refusals,
            refused_by_devices=refused_by_devices,
            rounds_taken=self.rounds_taken,
            restarts=self.restarts,
            delivered=self.mailbox.delivered,
            spending=self.mailbox.ledger.spending(time.perf_counter_ns() - self.epoch_ns, origin_ns),
            is_only_settled=self.is_only_settled,
            awaits_new_timer=self.awaits_new_timer,
            is_away=self._is_paused or self.is_down,
        )

    def _pack_events(self, id: int, log: list[Event]) -> bytes:
        crash = [Crashed(self._crashed_at, "process", id)] if self.stopped and self.trace is not None else []
        try:
            return dump_result([*log, *crash])
        except (TypeError, ValueError, PicklingError, RecursionError) as error:
            raise ProtocolError(
                f"a note of p{id} cannot leave its actor ({error}); pass only plain values and records to note()"
            ) from error
