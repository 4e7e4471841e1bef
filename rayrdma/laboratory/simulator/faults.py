"""Fault injection in the simulator: crashes, downtimes, pauses, lost completions, clock skew and Byzantine processes.

An *instance* is one run of the protocol. A *lost completion* means that an operation takes effect at a memory, but its
response never reaches the process.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from rayrdma.laboratory.faults.behaviour import Behaviour, CollusionPlan
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import (
    After,
    Byzantine,
    ClockSkew,
    Crash,
    Down,
    Fault,
    LostCompletion,
    Pause,
    Restart,
)
from rayrdma.model.operations import OPERATION_NAMES, Operation
from rayrdma.model.protocol import Protocol
from rayrdma.model.trace import CameUp, Crashed, Paused, Resumed, WentDown

from .omega import SimulatedOmega
from .process import SimulatedProcess
from .world import FAULT, VirtualClock, World


class FaultInjector:
    """The fault injector of one run. Faults that the `World` records from earlier instances are not repeated.

    Attributes:
        at_memories: whether any fault is triggered by operations at a memory. If False, the kernel can skip
            `response_arrives`.
        skews: the clock skew of each process that has one.
    """

    def __init__(
        self,
        timeline: VirtualClock,
        omega: SimulatedOmega,
        processes: Sequence[SimulatedProcess],
        faults: Sequence[Fault],
        restart: Callable[[Restart], None],
    ) -> None:
        self._restart = restart
        self._timeline = timeline
        self._world = timeline.world
        self._omega = omega
        self._processes = processes
        self._due_pauses: list[Pause | Down] = []
        self._ended_pauses: set[Pause | Down] = set()
        self._memories: dict[int, list[tuple[After, Crash]]] = {}  # the crash triggers of each memory
        self._losses = {(fault.process, fault.memory): fault for fault in faults if isinstance(fault, LostCompletion)}
        self.skews = {fault.process: fault for fault in faults if isinstance(fault, ClockSkew)}
        self._fast_until: dict[int, float] = {}
        for number in self._world.dead_processes:
            processes[number].crashed = True
        for fault in faults:
            if isinstance(fault, Pause | Down):
                self._plan_pause(fault)
            elif isinstance(fault, Crash):
                self._plan_crash(fault)
        omega.network = Network(faults)
        for partition in omega.network.partitions:
            for time in (partition.at, partition.until):
                timeline.at(time, FAULT, lambda _: omega.schedule_detection(), None)
        self.at_memories = bool(self._memories or self._losses)

    def _plan_pause(self, fault: Pause | Down) -> None:
        if fault.until > self._timeline.now:
            self._timeline.at(fault.at, FAULT, self.pause, fault)
            if fault.at <= self._timeline.now:
                self._due_pauses.append(fault)
            self._timeline.at(fault.until, FAULT, self.resume, fault)

    def begin_due_pauses(self) -> None:
        """Pause the processes whose pause has begun by the start of this instance."""
        for fault in self._due_pauses:
            self.pause(fault)

    def _plan_crash(self, fault: Crash) -> None:
        if fault.process in self._world.dead_processes or fault.memory in self._world.dead_memories:
            return
        if isinstance(fault.at, After):
            if fault.process is not None:
                self._processes[fault.process].crash_triggers += ((fault.at, fault),)
            elif fault.memory is not None:
                self._memories.setdefault(fault.memory, []).append((fault.at, fault))
        elif fault.at <= self._timeline.now:
            self.crash(fault)
        else:
            self._timeline.at(fault.at, FAULT, self.crash, fault)

    # Event handlers

    def crash(self, fault: Crash) -> None:
        if fault.memory is not None:
            self._world.dead_memories.add(fault.memory)
            what, number = "memory", fault.memory
        else:
            assert fault.process is not None
            what, number = "process", fault.process
            self._world.dead_processes.add(number)
            self._processes[number].crashed = True
            self._omega.schedule_detection()
        if self._timeline.trace is not None:
            self._timeline.trace.append(Crashed(self._timeline.now, what, number))

    def pause(self, fault: Pause | Down) -> None:
        """Pause a process, unless this pause's resume event was already handled: an explorer may reorder the two.

        A downtime is a pause that drops messages, and ends with a restart if the process has started.
        """
        process = self._processes[fault.process]
        if fault not in self._ended_pauses and not process.crashed and process.held is None:
            process.held = deque()
            if isinstance(fault, Down):
                self._world.struck.add(fault)
                process.is_down = True
                if process.has_started:
                    process.held_starts += ((self._restart, Restart(process.id, fault.until)),)
            self._omega.schedule_detection()
            if self._timeline.trace is not None:
                self._timeline.trace.append((WentDown if process.is_down else Paused)(self._timeline.now, process.id))

    def resume(self, fault: Pause | Down) -> None:
        """Resume a paused process, and deliver the events that were held for it during the pause."""
        self._ended_pauses.add(fault)
        process = self._processes[fault.process]
        if process.crashed or process.held is None:
            return
        held, process.held = process.held, None
        if self._timeline.trace is not None:
            self._timeline.trace.append((CameUp if process.is_down else Resumed)(self._timeline.now, process.id))
        process.is_down = False
        starts, process.held_starts = process.held_starts, ()
        for handler, argument in starts:
            handler(argument)
        process._omega_changed()
        process.run_ready()
        for handler, argument in held:
            handler(argument)
        self._omega.schedule_detection()

    # Faults that trigger after a number of operations

    def count(self, process: SimulatedProcess, *names: str) -> None:
        """Count an issued operation under each of the kinds in ``names``. Crash the process if a fault is now due."""
        for name in names:
            for after, fault in process.crash_triggers:
                if (
                    after.operation == name
                    and not process.crashed
                    and self._count_triggers(after, "process", process.id)
                ):
                    self.crash(fault)

    def response_arrives(self, operation: Operation) -> bool:
        """Count an operation that took effect, and return whether its response reaches the process.

        Return False if the memory has crashed, or if the process is losing this memory's completions. The operation
        itself may trigger either fault.
        """
        process, memory, names = operation.process.id, operation.memory, (OPERATION_NAMES[operation.kind], "operation")
        for name in names:
            for after, fault in self._memories.get(memory, ()):
                if after.operation == name and self._count_triggers(after, "memory", memory):
                    self.crash(fault)
        if memory in self._world.dead_memories:
            return False
        loss = self._losses.get((process, memory))
        if (
            loss is not None
            and loss.at.operation in names
            and self._count_triggers(loss.at, f"p{process} at a memory", memory)
        ):
            self._world.deaf.add((process, memory))
            self._world.struck.add(loss)
        return loss is None or (process, memory) not in self._world.deaf

    def _count_triggers(self, after: After, whose: str, number: int) -> bool:
        """Increment the counter for ``after``'s operation, and return whether it has just reached ``after.count``."""
        counts, key = self._world.counts, (whose, number, after.operation)
        counts[key] = counts.get(key, 0) + 1
        return counts[key] == after.count

    def skewed_time(self, process: int, start: float) -> float:
        """Return how far the clock of a process that has a clock skew has advanced since the time ``start``."""
        skew, now = self.skews[process], self._timeline.now
        until = self._fast_until.get(process, skew.until)
        return now - start + (skew.rate - 1) * max(0, min(now, until) - start)

    def skewed_duration(self, process: int, duration: float) -> float:
        """Return how long a timer of ``duration`` takes in virtual time at a process that has a clock skew."""
        skew = self.skews[process]
        if self._timeline.now >= skew.until:
            return duration
        self._world.struck.add(skew)
        if skew.rate > 1:  # the clock stays fast until this timer is due, or it would show that the sleep ended early
            due = self._timeline.now + duration / skew.rate
            self._fast_until[process] = max(due, self._fast_until.get(process, skew.until))
        return duration / skew.rate


def create_byzantine_behaviours(
    world: World, protocol: type[Protocol], processes: Sequence[SimulatedProcess], faults: Sequence[Fault], seed: str
) -> dict[int, Behaviour]:
    """Create the behaviour that each Byzantine process runs instead of the protocol. Return them by process id."""
    byzantine_faults = [fault for fault in faults if isinstance(fault, Byzantine)]
    if byzantine_faults and world.plan is None:
        world.plan = CollusionPlan((fault.process for fault in byzantine_faults), seed)
    behaviours = {}
    for fault in byzantine_faults:
        assert world.plan is not None
        process = processes[fault.process]
        behaviours[process.id] = fault.does(process, protocol, world.plan)
    return behaviours
