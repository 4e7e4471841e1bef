"""The model's `Process` interface for a real OS process, over memory connections, message links and a clock.

If a transport responds within the call, the operation completes without passing through an event loop. A write to
several memories of one host is a single call into the transport.

A *memory* is a store of registers that processes access directly. A *step* is one pass of the process's event loop. A
task's *depth* is the number of network delays on the causal path that led to it.
"""

from __future__ import annotations

import math
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from heapq import heappop, heappush
from operator import itemgetter
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

import msgspec

from rayrdma.model.graph import Graph
from rayrdma.model.operations import OPERATION_DELAYS, OPERATION_NAMES, READ_KINDS, WRITE, Operation
from rayrdma.model.outcomes import ACK, Outcome
from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol as AgreementProtocol
from rayrdma.model.protocol import read_message
from rayrdma.model.regions import ENCODE, Record, Region, Value
from rayrdma.model.signatures import Identity, Signatures
from rayrdma.model.tasks import Completion, Task
from rayrdma.model.trace import (
    Delivered,
    Event,
    Issued,
    LeaderChanged,
    Noted,
    Refused,
    Responded,
    Sent,
)
from rayrdma.model.waits import Change, Quorum, Sleep, Watch
from rayrdma.transports.connection import PENDING, Connection
from rayrdma.transports.links import Envelope
from rayrdma.transports.tcp import TCP

if TYPE_CHECKING:  # only the laboratory injects faults, so a replica does not load them
    from rayrdma.laboratory.faults.behaviour import Behaviour
    from rayrdma.laboratory.faults.plan import After

_encode_without_pieces = msgspec.msgpack.Encoder().encode


class Omega(Protocol):
    """The part of Omega, the leader-electing failure detector, that a process uses."""

    leader: int

    def trusted(self) -> int:
        """Return how many processes the detector does not suspect of having crashed."""


class Inbox(Protocol):
    """The source of a process's messages."""

    def start(self, instance: int) -> None:
        """Switch to the messages of a protocol instance."""

    def receive(self) -> Envelope | None:
        """Return the next message, or None if there is none."""


class Outbox(Protocol):
    """The carrier of a process's messages."""

    def send(self, to: int, instance: int, depth: int, message: Record) -> None:
        """Send a message without blocking."""


class WriteAll(Protocol):
    """A writer of one value to the same register of every memory in one call (a "fan"; shm and verbs have one)."""

    def to(self, memories: Sequence[int]) -> WriteAll | None:
        """Return a fan that writes only to the given memories, or None if their transport has none."""

    def write(self, register: int, payload: bytes, /) -> int:
        """Write to every memory. Return 0 if all acknowledged, otherwise a code that `answers` decodes."""

    def answers(self, outcomes: int) -> list[Any]:
        """Decode the code that `write` returned into one response per memory."""


SECONDS_PER_MS = 0.001
MIN_POLL_INTERVAL_S = 0.00002
"""The first interval, in seconds, between two polls of a memory that a task watches for a change. Each further poll
that finds nothing new lengthens the interval by this amount.
"""
MAX_POLL_INTERVAL_S = 0.01
REMOTE_POLL_INTERVAL_S = 0.1
"""Seconds between two polls of a watched memory on another node. Rare polls are enough, because processes write the
same values to the local memories, which are polled often.
"""
MAX_MESSAGES_PER_STEP = 100
"""The maximum number of messages that one step receives before it runs the ready tasks, so that the tasks can handle
the requests as a batch. A step runs them earlier if a task is waiting for a message.
"""
DUE, NUMBER = itemgetter(0), itemgetter(1)


class CrashCountdown:
    """An injected crash that fires after a given number of operations, counted across all protocol instances."""

    def __init__(self, crash_after: After | None, die: Callable[[], None]) -> None:
        self.crash_after = crash_after
        self.counted = 0
        self._die = die

    def count(self, operation: str) -> bool:
        """Count an operation if it is of the kind that the fault counts. If the fault is due, crash and return True."""
        after = self.crash_after
        if after is not None and (
            after.operation == operation or (after.operation == "operation" and operation != "send")
        ):
            self.counted += 1
            if self.counted == after.count:
                self._die()
                return True
        return False


def kill_this_process() -> None:
    """Simulate a crash: send SIGKILL to this process, so that no exit hook runs and no peer is notified."""
    os.kill(os.getpid(), signal.SIGKILL)


class LiveProcess(Process):
    """One real process in one instance (one run) of a protocol.

    Attributes:
        protocol: the protocol object that runs this process's part of the algorithm.
        log: the process's decisions and notes, or all its events if it is traced. None if it records none.
        steps: how many times `step` has been called.
        epoch_ns: the `time.perf_counter_ns` value that event times are measured from.
        refusals: how many times the process rejected another process's data as invalid.
        instead: the Byzantine behaviour that runs instead of the protocol, or None if the process is correct.
        accessed: the list to which the memories of each issued operation are added, or None if nobody counts them.
        polls_remote_memories_rarely: whether `REMOTE_POLL_INTERVAL_S` applies. Its reason holds only for a replica.
    """

    polls_remote_memories_rarely: ClassVar[bool] = True

    __slots__ = (
        "_acked",
        "_changes",
        "_connections",
        "_crash_countdown",
        "_fans",
        "_identity",
        "_incoming",
        "_kind",
        "_last_prompt_operation",
        "_longest_pause",
        "_main",
        "_omega",
        "_outgoing",
        "_pause",
        "_pending",
        "_poll_requested",
        "_pollers",
        "_postponed",
        "_seen_leader",
        "_timers",
        "_timers_started",
        "accessed",
        "decided_ns",
        "epoch_ns",
        "instance",
        "instead",
        "log",
        "protocol",
        "refusals",
        "started_ns",
        "steps",
        "stopped",
        "trace",
    )  # fmt: skip

    def __init__(
        self,
        id: int,
        n: int,
        regions: Mapping[str, Region],
        connections: Sequence[Connection],
        seed: str,
        *,
        instance: int,
        epoch_ns: int,
        protocol: type[AgreementProtocol],
        inbox: Inbox,
        outbox: Outbox,
        omega: Omega,
        fans: Mapping[str, WriteAll],
        clockwork: CrashCountdown,
        identity: Identity,
        trace: bool,
        graph: Graph | None = None,
        pause: float = MIN_POLL_INTERVAL_S,
        keeps_log: bool = False,
    ) -> None:
        super().__init__(id, n, regions, len(connections) if graph is None else graph.n, seed, graph)
        self.instance = instance
        self.epoch_ns = epoch_ns  # shared by all processes of a host, so that their traces line up
        self.stopped = False
        self.decided_ns = 0
        self.started_ns = 0
        self.log: list[Event] | None = self._create_log() if trace or keeps_log else None
        self.trace = self.log if trace else None
        self.observed = self.log is not None
        self._connections = connections
        self._pending: list[int] = []
        # An immediate response to a later operation than this is postponed to the next step, so that the task yields.
        self._last_prompt_operation = sys.maxsize
        self._postponed: dict[int, Any] = {}
        self._incoming = inbox
        self._outgoing = outbox
        self._omega = omega
        self._seen_leader = omega.leader
        self._fans = {} if trace or clockwork.crash_after else fans
        self._crash_countdown = clockwork
        self._identity = identity
        self.refusals = 0
        self.steps = 0
        self.instead: Behaviour | None = None
        self.accessed: list[Collection[int]] | None = None
        # A heap, so that a step does not visit the timers that are not due. Most timeouts are abandoned long before.
        self._timers: list[tuple[float, int, Sleep, int]] = []
        self._timers_started = 0
        self._pollers: list[tuple[float, Change, int]] = []
        self._poll_requested = False  # whether every watching task must poll in the next step, even if it is not due
        self._pause, self._longest_pause = pause, max(pause, MAX_POLL_INTERVAL_S)
        self._changes = 0  # counts issued operations that may have changed a memory
        self._acked: Completion[Outcome] = Completion(self)
        self._acked.complete(ACK, 0)
        self._kind = protocol
        self.steps_locally = protocol.steps_locally and graph is not None
        self.protocol = protocol(self)
        self._main: Task[Any] | None = None

    def _create_log(self) -> list[Event]:
        return []

    # The Process interface, which the protocol calls

    def leader(self) -> int:
        return self._omega.leader

    def memory_answers(self, memory: int) -> bool:
        return self._outstanding[memory] is None

    def processes_alive(self) -> int:
        return self._omega.trusted()

    def write_all(self, memories: Collection[int], region: str, register: int, value: Any) -> list[Completion[Outcome]]:
        fan = self._fans.get(region)
        if fan is None or not memories or (self._pending and any(self._outstanding[memory] for memory in memories)):
            return super().write_all(memories, region, register, value)
        self._changes += 1
        if len(memories) < len(self._connections) and (fan := fan.to(tuple(sorted(memories)))) is None:
            return super().write_all(memories, region, register, value)
        try:
            payload = _encode_without_pieces(value)
        except TypeError:  # the value has `Pieces`, which each connection can write without joining them
            return super().write_all(memories, region, register, value)
        write = fan.write  # binding the method first is faster in CPython
        outcomes = write(register, payload)
        if outcomes < 0 and self.regions[region].short_bytes:  # the value is too long for the fan's fast path
            return super().write_all(memories, region, register, value)
        if self.accessed is not None:
            self.accessed.append(tuple(memories))
        if outcomes == 0:
            self.current.depth += OPERATION_DELAYS  # add the delays that the task would have spent awaiting the writes
            return []
        places = sorted(memories)
        writes = self._take_outcomes(places, fan.answers(outcomes), region, register, value)
        return [writes[places.index(memory)] for memory in memories]

    def write_each(self, region: str, register: int, value: Any, need: int) -> Completion[Outcome]:
        if self._pending or region not in self._fans:
            return super().write_each(region, register, value, need)
        fan = self._fans[region]
        self._changes += 1
        write = fan.write  # binding the method first is faster in CPython than `fan.write(...)`
        outcomes = write(register, ENCODE(value))
        if self.accessed is not None:
            self.accessed.append(self.memories)
        if outcomes == 0:
            acked = self._acked
            acked.depth = self.current.depth + OPERATION_DELAYS
            return acked
        answers = self._take_outcomes(self.memories, fan.answers(outcomes), region, register, value)
        return Quorum(self, need, answers)

    def _take_outcomes(
        self, memories: Iterable[int], answers: Iterable[Any], region: str, register: int, value: Any
    ) -> list[Completion[Outcome]]:
        """Handle a fan write that not all memories acknowledged: return one `Operation` per memory's response."""
        self._check_register(region, register)
        operations: list[Completion[Outcome]] = []
        for memory, answer in zip(memories, answers, strict=True):
            operation = Operation(self, WRITE, memory, region, register, value, self.current)
            self._outstanding[memory] = operation
            operations.append(operation)
            if answer is PENDING:
                self._pending.append(memory)
            else:
                self._respond(operation, answer)
        return operations

    def _issue(self, operation: Operation) -> None:
        if self.stopped:
            return
        if self.trace is not None:
            self.trace.append(
                Issued(
                    self._now(),
                    self.id,
                    operation.memory,
                    operation.number,
                    operation.kind,
                    operation.region,
                    operation.register,
                    operation.argument,
                )
            )
        if self.accessed is not None:
            self.accessed.append((operation.memory,))
        if operation.kind not in READ_KINDS:
            self._changes += 1
        response = self._connections[operation.memory].post(operation)
        self._crash_countdown.count(OPERATION_NAMES[operation.kind])
        if response is PENDING:
            self._pending.append(operation.memory)
        elif operation.number > self._last_prompt_operation:
            self._pending.append(operation.memory)
            self._postponed[operation.memory] = response
        else:
            self._answer(operation, response)

    def _answer(self, operation: Operation, response: Any) -> None:
        if self.trace is not None:  # trace first, because delivering the response may issue the next operation
            depth = operation.depth + self.delays_of(operation)
            self.trace.append(Responded(self._now(), self.id, operation.memory, operation.number, response, depth))
        self._respond(operation, response)

    def _send(self, to: int, message: Record, depth: int) -> None:
        if self.stopped:
            return
        if self.trace is not None:
            self.trace.append(Sent(self._now(), self.id, to, message))
        self._outgoing.send(to, self.instance, depth, message)
        self._crash_countdown.count("send")

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._timers_started += 1
        due = time.monotonic() + duration * SECONDS_PER_MS
        heappush(self._timers, (due, self._timers_started, sleep, self.current.depth))

    def _make_signatures(self) -> Signatures:
        return self._identity.signatures(self.instance)

    def _await_change(self, watch: Watch, change: Change) -> None:
        if watch.seen != self._changes:  # the process has written since the last poll, so reset the backoff
            watch.seen, watch.looks = self._changes, 0
        watch.looks += 1
        pause = min(watch.looks * self._pause, self._longest_pause)
        memory = watch.memory
        if self.polls_remote_memories_rarely and memory is not None and self._connections[memory].transport == TCP:
            pause = REMOTE_POLL_INTERVAL_S
        due = time.monotonic() + pause
        self._pollers.append((due, change, self.current.depth))

    def note(self, what: str, value: Any) -> None:
        if self.log is not None:
            self.log.append(Noted(self._now(), self.id, what, value))

    def refuse(self, liar: int, why: str) -> None:
        self.refusals += 1
        if self.trace is not None:
            self.trace.append(Refused(self._now(), self.id, liar, why))

    def _on_decide(self) -> None:
        self.decided_ns = time.perf_counter_ns()

    # The interface for the event loop that drives the process

    def begin(self, value: Value) -> None:
        """Start the protocol."""
        self._incoming.start(self.instance)
        main = self.protocol.propose(value) if self.instead is None else self.instead.run(value)
        self._main = self.current = Task(self, main, 0)
        self.started_ns = time.perf_counter_ns()
        self._main.step()

    @property
    def has_exited(self) -> bool:
        """Whether the process was stopped or its main task has returned in this instance."""
        return self.stopped or (self._main is not None and self._main.done)

    def step(self) -> bool:
        """Handle responses, messages, timers and leader changes, then run the ready tasks.

        Returns:
            True if at least one such event occurred.
        """
        self.steps += 1
        happened = self._poll_memories()
        for _ in range(MAX_MESSAGES_PER_STEP):
            if (envelope := self._incoming.receive()) is None:
                break
            happened = True
            self._take_message(envelope.sender, envelope.payload, envelope.depth)
        if self._timers:
            happened |= self._fire_due_timers()
        if self._poll_requested:
            self._poll_requested, self._pollers = False, [(0.0, change, depth) for _, change, depth in self._pollers]
        if self._pollers:
            happened |= self._fire_due_pollers()
        leader = self._omega.leader
        if leader != self._seen_leader:
            self._seen_leader = leader
            happened = True
            if self.trace is not None:
                self.trace.append(LeaderChanged(self._now(), self.id, leader))
            self._omega_changed()
        self.run_ready()
        return happened

    @property
    def pending_memories(self) -> Sequence[int]:
        """The memories that have an operation of this process in flight."""
        return self._pending

    @property
    def idle_seconds(self) -> float:
        """Seconds for which the process can sleep if no message arrives; 0 if it must poll for a response."""
        for memory in self._pending:
            if self._must_poll(self._connections[memory]):
                return 0.0
        first = 0.0 if self._poll_requested and self._pollers else self.next_timer
        return max(0.0, first - time.monotonic())

    @property
    def next_timer(self) -> float:
        """The monotonic time at which the first timer or poll is due, or infinity."""
        first = self._timers[0][0] if self._timers else math.inf
        for due, _, _ in self._pollers:
            first = min(first, due)
        return first

    def _must_poll(self, connection: Connection) -> bool:
        # Shared memory responds at once, or it has crashed and never will. A TCP response makes a socket readable,
        # which wakes the sleeping process.
        return connection.transport not in ("shm", TCP)

    def poll_now(self) -> None:
        """Make every task that watches a memory poll it in the next step. Thread-safe, even during a step."""
        self._poll_requested = True

    def waiting_for(self) -> str:
        """Return a description of what the protocol's main task is waiting for."""
        return self._main.waiting_for() if self._main is not None else "nothing"

    @property
    def rounds_taken(self) -> int:
        """The number of rounds that a randomised protocol has started."""
        return self.protocol.rounds_taken

    def elapsed(self) -> float:
        """Return the seconds from the start of the protocol to its decision."""
        return (self.decided_ns - self.started_ns) / 1e9

    def _now(self) -> float:
        return (time.perf_counter_ns() - self.epoch_ns) / 1e9

    def _poll_memories(self) -> bool:
        happened = False
        pending, self._pending = self._pending, []
        for memory in pending:
            operation = self._outstanding[memory]
            response = self._postponed.pop(memory) if memory in self._postponed else self._connections[memory].poll()
            if operation is None or response is PENDING:
                self._pending.append(memory)
            else:
                happened = True
                self._answer(operation, response)
        return happened

    def _decode(self, payload: msgspec.Raw) -> Record | None:
        return read_message(self._kind, payload)

    def _take_message(self, sender: int, payload: msgspec.Raw, depth: int) -> None:
        message = self._decode(payload)
        if message is None:
            return
        if self.trace is not None:
            self.trace.append(Delivered(self._now(), self.id, sender, message))
        if self._receivers:  # run ready tasks first: one may cancel (fence) the task that would receive the message
            self.run_ready()
        self._deliver(sender, message, depth)

    def _fire_due_timers(self) -> bool:
        """Complete the timers that are due, in the order in which they were started. Return whether any was due."""
        now, due = time.monotonic(), []
        while self._timers and self._timers[0][0] <= now:
            due.append(heappop(self._timers))
        due.sort(key=NUMBER)
        for _, _, sleep, depth in due:
            sleep.complete(None, depth)
        return bool(due)

    def _fire_due_pollers(self) -> bool:
        """Let the watching tasks poll if that is due. Return whether it was for any."""
        now, pollers = time.monotonic(), self._pollers
        if min(pollers, key=DUE)[0] > now:  # fast path: in most steps no poll is due
            return False
        for due, change, depth in pollers:
            if due <= now:
                change.complete(None, depth)
        self._pollers = [poller for poller in pollers if poller[0] > now]
        return True
