"""The simulator's `Process`, which turns operations, messages and timers into events of a kernel."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Any

from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.model.graph import Graph
from rayrdma.model.operations import Operation
from rayrdma.model.process import Process
from rayrdma.model.regions import Record, Region
from rayrdma.model.signatures import Signatures
from rayrdma.model.trace import Noted, Refused
from rayrdma.model.waits import Change, Sleep, Watch

from .keys import identity
from .world import VirtualClock


class Engine(VirtualClock, ABC):
    """The interface through which simulated processes use their kernel.

    Attributes:
        instance: the number of this protocol instance. Signatures cover it.
    """

    instance: int
    processes: Sequence[SimulatedProcess]

    @abstractmethod
    def issue(self, process: SimulatedProcess, operation: Operation) -> None:
        """Send an operation to its memory, unless the process has crashed, which can happen in mid-step."""

    @abstractmethod
    def send(self, process: SimulatedProcess, to: int, message: Record, depth: int) -> None:
        """Send a message from ``process`` to the process with id ``to``."""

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
    """

    __slots__ = (
        "__weakref__", "_kernel", "accessed", "crash_triggers", "crashed", "held", "held_starts", "issued", "omega",
        "sent", "sent_bytes", "woken_at",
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
        self.crashed = False
        # The (handler, argument) events that arrived during a pause. None if the process is not paused.
        self.held: deque[tuple[Any, Any]] | None = None
        self.held_starts: list[tuple[Any, Any]] = []  # its first step and restarts, which precede the held events
        self.crash_triggers: list[tuple[After, Crash]] = []
        self.omega = 0
        self.sent = self.sent_bytes = self.issued = 0
        self.accessed: set[int] = set()
        # The current time while a memory change is waking this process, otherwise -1. A real process would poll
        # continuously, so the reads that it issues on waking count as already in flight.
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
        if not self.crashed:
            self._kernel.send(self, to, message, depth)

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._kernel.start_timer(self, sleep, duration)

    def _make_signatures(self) -> Signatures:
        return identity(self.id, self.n).signatures(self._kernel.instance)

    def _await_change(self, watch: Watch, change: Change) -> None:
        self._kernel.await_change(self, watch, change)

    def note(self, what: str, value: Any) -> None:
        value = self._recorded_note(value)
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
