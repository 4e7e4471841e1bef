"""The simulator's `Process`, which turns operations, messages and timers into events of a kernel."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rayrdma.laboratory.costs import message_size
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.samples import SampleBook
from rayrdma.model.graph import Graph
from rayrdma.model.operations import Operation
from rayrdma.model.process import Process
from rayrdma.model.regions import Record, Region
from rayrdma.model.signatures import Signatures
from rayrdma.model.trace import Noted, Refused, Sent
from rayrdma.model.waits import Change, Sleep, Watch

from .keys import identity
from .world import DELIVERY, VirtualClock


class Engine(VirtualClock, ABC):
    """The interface through which simulated processes use their kernel.

    Attributes:
        instance: the number of this protocol instance. Signatures cover it.
        signers: the signatures of each process that has used any.
        fixed_delay: the `span` of every message and memory operation's leg, or 0 if the schedule or the links decide.
        has_time: whether processes may read their clocks.
        samples: the numbers that correct processes have noted.
        on_delivery: the handler of a message's arrival. It takes the sender, the receiver, the message and its depth.
        transmit: schedules an arrival if there is no ``fixed_delay``. It takes that argument and the message's size.
        last_message, last_message_bytes: the latest message of any process and its size, because most are sent again.
    """

    __slots__ = ("__dict__", "__weakref__", "fixed_delay", "last_message", "last_message_bytes", "on_delivery")

    instance: int
    signers: dict[int, Signatures]
    fixed_delay: int
    has_time = True
    samples: SampleBook
    on_delivery: Callable[[tuple[int, int, Record, int]], None]
    transmit: Callable[[tuple[int, int, Record, int], int], None]
    last_message: Record | None
    last_message_bytes: int
    processes: Sequence[SimulatedProcess]

    @abstractmethod
    def issue(self, process: SimulatedProcess, operation: Operation) -> None:
        """Send an operation to its memory, unless the process has crashed, which can happen in mid-step."""

    @abstractmethod
    def elapsed(self, process: int | None = None) -> float:
        """Return the time since the start of this instance: the true time, or that by a process's clock."""

    @abstractmethod
    def count_send(self, process: SimulatedProcess) -> None:
        """Count a message of a process that has crash triggers, and crash the process if one is now due."""

    @abstractmethod
    def processes_alive(self) -> int:
        """Return the number of correct processes that have not crashed."""

    @abstractmethod
    def start_timer(self, process: SimulatedProcess, sleep: Sleep, duration: float) -> None:
        """Schedule ``sleep`` to complete after ``duration`` by the process's clock."""

    @abstractmethod
    def release(self, memory: int) -> None:
        """Shut down a memory that no process needs any more."""

    @abstractmethod
    def await_change(self, process: SimulatedProcess, watch: Watch, change: Change) -> None:
        """Complete ``change`` when the watched memory next changes, or at once if it changed since the last wait."""

    @abstractmethod
    def decided(self, process: SimulatedProcess) -> None:
        """Record that the process has decided."""


class SimulatedProcess(Process):
    """A process whose operations are events of a kernel.

    Attributes:
        sent, sent_bytes, issued: the numbers of its messages, of their bytes and of its memory operations.
        accessed: the memories on which it has issued an operation.
        is_down: whether the present pause is a downtime, in which messages are lost.
    """

    __slots__ = (
        "__weakref__", "_kernel", "accessed", "crash_triggers", "crashed", "has_started", "held", "held_starts",
        "is_down", "issued", "omega", "sent", "sent_bytes", "woken_at",
    )  # fmt: skip

    byzantine = False

    def __init__(
        self,
        kernel: Engine,
        id: int,
        n: int,
        regions: Mapping[str, Region],
        memories: int,
        seed: str,
        graph: Graph | None = None,
    ) -> None:
        super().__init__(id, n, regions, memories, seed, graph)
        self._kernel = kernel
        self.crashed = self.is_down = self.has_started = False
        # The (handler, argument) events that arrived during a pause. None if the process is not paused.
        self.held: deque[tuple[Any, Any]] | None = None
        # These are tuples, because most processes can then share the empty one.
        self.held_starts: tuple[tuple[Any, Any], ...] = ()  # its first step and restarts, which precede the held events
        self.crash_triggers: tuple[tuple[After, Crash], ...] = ()
        self.omega = 0
        self.sent = self.sent_bytes = self.issued = 0
        self.accessed: set[int] = set()
        # The kernel's `base` while a memory change is waking this process, otherwise -1. A real process would
        # poll continuously, so the reads that it issues on waking count as already in flight.
        self.woken_at = -1

    def discard(self) -> None:
        """Drop the tasks and waits, which all refer back to this process. It is then unusable."""
        del self._leading, self._receivers, self._elections, self._depositions, self._outstanding, self._queued
        self.ready.clear()
        self.current = None  # type: ignore[assignment]

    def leader(self) -> int:
        return self.omega

    def memory_answers(self, memory: int) -> bool:
        world = self._kernel.world
        return memory not in world.dead_memories and (self.id, memory) not in world.deaf

    def processes_alive(self) -> int:
        return self._kernel.processes_alive()

    def release(self, memory: int) -> None:
        self._kernel.release(memory)

    def _issue(self, operation: Operation) -> None:
        self._kernel.issue(self, operation)

    def _send(self, to: int, message: Record, depth: int) -> None:
        if self.crashed:
            return
        kernel = self._kernel
        if kernel.trace is not None:
            kernel.trace.append(Sent(kernel.now, self.id, to, message))
        if message is not kernel.last_message:
            kernel.last_message, kernel.last_message_bytes = message, message_size(message)
        self.sent += 1
        self.sent_bytes += kernel.last_message_bytes
        kernel.sequence = sequence = kernel.sequence + 1
        if delay := kernel.fixed_delay:
            key = kernel.base + delay + DELIVERY
            kernel.push_next((key, sequence, kernel.on_delivery, (self.id, to, message, depth)))
        else:
            kernel.transmit((self.id, to, message, depth), kernel.last_message_bytes)
        if self.crash_triggers:
            kernel.count_send(self)

    def _has_time(self) -> bool:
        return self._kernel.has_time

    def _clock(self) -> float:
        return self._kernel.elapsed(self.id)

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._kernel.start_timer(self, sleep, duration)

    def _make_signatures(self) -> Signatures:
        signatures = self._kernel.signers[self.id] = identity(self.id, self.n).signatures(self._kernel.instance)
        return signatures

    def _await_change(self, watch: Watch, change: Change) -> None:
        self._kernel.await_change(self, watch, change)

    def note(self, what: str, value: Any) -> None:
        value = self._recorded_note(value)
        if isinstance(value, (int, float)) and not (self.byzantine or self.crashed):
            self._kernel.samples.add(what, self._kernel.elapsed(), self.id, value)
        if self._kernel.trace is not None:
            self._kernel.trace.append(Noted(self._kernel.now, self.id, what, value))

    def refuse(self, liar: int, why: str) -> None:
        if self._kernel.trace is not None:
            self._kernel.trace.append(Refused(self._kernel.now, self.id, liar, why))

    def _on_decide(self) -> None:
        # Discard the decision if the process crashed earlier in this step, or is Byzantine: the checks apply only to
        # the decisions of correct processes.
        if self.crashed or self.byzantine:
            self.decided = False
        else:
            self._kernel.decided(self)


class ByzantineProcess(SimulatedProcess):
    """A Byzantine process. It may do anything except change its id to impersonate another process."""

    byzantine = True

    def __setattr__(self, name: str, value: Any) -> None:
        if name != "id" or not hasattr(self, "id"):
            super().__setattr__(name, value)
