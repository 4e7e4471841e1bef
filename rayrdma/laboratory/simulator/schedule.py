"""Schedules, which choose the delay of each message and memory operation, and the leaders that Omega names.

A *leg* is one trip: a message, a request to a memory, or the memory's response. The model is asynchronous, so a
schedule may delay any leg for any finite time. All times are in delays.
"""

from __future__ import annotations

import random
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from rayrdma.laboratory.faults.network import Network
from rayrdma.model.errors import UsageError

LOST = -1
"""The delay that a schedule returns for a message that never arrives."""


class OmegaOutput(NamedTuple):
    """A change of Omega's output: starting at ``time``, it names ``leader`` to ``process``."""

    time: int
    process: int
    leader: int


class Schedule(ABC):
    """The adversary of one run, which chooses all delays and the output of Omega, the leader oracle.

    Attributes:
        stabilises: the time from which Omega is accurate, naming the lowest-numbered live process to everyone.
        detection: the number of delays that Omega takes to notice a crash once it is accurate.
    """

    stabilises: int = 0
    detection: int = 3

    def leaderships(self) -> Sequence[OmegaOutput]:
        """Return Omega's outputs before it stabilises, in time order."""
        return ()

    @abstractmethod
    def delay(self, process: int, memory: int, now: float) -> float:
        """Return the delay of the next leg.

        Args:
            process: the process that issues the operation or sends the message.
            memory: the memory's number, or -1 - q for a message to process q. A message's delay may be `LOST`.
            now: the time since the start of the run.
        """

    def answer(self, process: int, memory: int, now: float) -> float:
        """Return the delay of a memory's response. Override this if responses and requests take different times."""
        return self.delay(process, memory, now)


class Constant(Schedule):
    """The common case: every leg takes one delay."""

    def delay(self, process: int, memory: int, now: float) -> float:
        return 1


class Jitter(Schedule):
    """Seeded random delays of 1 to ``spread``.

    Until the time ``until``, Omega names each of the first ``contenders`` processes as its own leader.
    """

    def __init__(self, seed: int, n: int, spread: int = 12, contenders: int = 1, until: int = 0) -> None:
        self._random = random.Random(seed).random
        self.spread = spread
        self.stabilises = until
        self._contenders = min(contenders, n)

    def leaderships(self) -> Sequence[OmegaOutput]:
        return [OmegaOutput(0, process, process) for process in range(1, self._contenders)]

    def delay(self, process: int, memory: int, now: float) -> float:
        return int(self._random() * self.spread) + 1


class Adversary(Schedule):
    """A schedule that favours one process on a subset of the memories, then switches to another, and often back.

    Uniformly random delays rarely produce the runs that break a buggy protocol. For example, the rare bugs of Protected
    Memory Paxos need a leader that writes to a minority, is deposed, and returns.

    Time is divided into spans, each with one process in focus. Omega names that process as leader, either to the
    process alone or to everyone. Its legs are short, except those to some slow memories (often half of them). Most legs
    of other processes are long. In half of the runs only two processes take turns in focus, so that a deposed leader
    does return.
    """

    def __init__(self, seed: int, n: int, m: int, spans: int = 8) -> None:
        rng = random.Random(seed)
        self._random = rng.random
        self._spans: list[tuple[int, int, frozenset[int]]] = []  # (end, focus, slow memories)
        self._leaderships: list[OmegaOutput] = []
        time = 0
        self._hold = rng.choice((8, 20, 60))
        rivals = rng.sample(range(n), min(n, rng.choice((2, n))))
        for _ in range(rng.randrange(1, spans + 1)):
            length = rng.choice((2, 4, 6, 8, 10, 12, 20))
            focus = rng.choice(rivals)
            slow = frozenset(rng.sample(range(m), rng.choice((m // 2, rng.randrange(m // 2 + 1)))))
            everyone = rng.random() < 0.5
            self._leaderships += [
                OmegaOutput(time, process, focus) for process in range(n) if everyone or process == focus
            ]
            time += length
            self._spans.append((time, focus, slow))
        self.stabilises = time
        self._span = 0

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._leaderships

    def delay(self, process: int, memory: int, now: float) -> float:
        span = self._span
        while span < len(self._spans) and self._spans[span][0] <= now:
            span += 1
        self._span = span
        draw = self._random()
        if span == len(self._spans):
            return int(draw * 3) + 1
        _, focus, slow = self._spans[span]
        if (process == focus and memory not in slow) or draw < 0.1:
            return int(draw * 2) + 1
        return int(draw * self._hold) + 2


class Storm(Schedule):
    """A schedule for long-running agreement, such as a log: leaders change repeatedly mid-operation, then settle.

    Most delays are short and some are very long. Some links between a process and a memory are slow for a while, and
    Omega, the leader oracle, names arbitrary leaders until it stabilises. Sometimes the old leader is cut off from all
    memories when its successor starts.

    As a result, a leader's write often reaches only some memories before another process takes over. Or the write
    reaches all of them, but the acknowledgements arrive long after the takeover.

    Args:
        processes: the number of processes. Those after the first ``leaders`` are clients. Omega reports each new leader
            to that leader and to all clients, but only sometimes to the other processes.
        leaders: the number of processes that may lead, starting with process 0.
    """

    def __init__(self, seed: int, processes: int, memories: int, leaders: int) -> None:
        rng = random.Random(f"storm/{seed}")
        self._random = rng.random
        self._long = rng.choice((0.0, 0.01, 0.05, 0.15))
        self._split = rng.choice((0.0, 0.02, 0.06, 0.2))
        self.stabilises = rng.choice((120, 240, 480))
        pace = rng.choice((10, 25, 60))
        self._leaderships: list[OmegaOutput] = []
        # The (start, end) intervals in which each (process, memory) link is slow.
        self._slow: dict[tuple[int, int], list[tuple[int, int]]] = {}
        # The (start, end) intervals in which each process is cut off from all memories.
        self._cut_off: dict[int, list[tuple[int, int]]] = {}
        time = before = 0
        while time < self.stabilises:
            leader = rng.randrange(leaders)
            for process in range(processes) if rng.random() < 0.6 else (leader, *range(leaders, processes)):
                self._leaderships.append(OmegaOutput(time, process, leader))
            if rng.random() < 0.3:
                process, part = rng.randrange(leaders), rng.choice((0.5, 1.0))
                for memory in range(memories):
                    if rng.random() < part:
                        span = time, time + rng.randrange(20, 150)
                        self._slow.setdefault((process, memory), []).append(span)
            if rng.random() < 0.15:
                self._cut_off.setdefault(before, []).append((time, time + rng.randrange(20, 150)))
            before = leader
            time += int(rng.random() * 2 * pace) + 1

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._leaderships

    def delay(self, process: int, memory: int, now: float) -> float:
        draw = self._random()
        if now >= self.stabilises:
            return int(draw * 2) + 1
        if memory >= 0:
            for begin, end in self._cut_off.get(process, ()):
                if begin <= now < end:
                    return end - now + int(draw * 3) + 1
            for begin, end in self._slow.get((process, memory), ()):
                if begin <= now < end:
                    return 5 + int(draw * 45)
            if draw < self._split * 0.5:
                return 10 + int(self._random() * 110)
        if draw < self._long:
            return 5 + int(self._random() * (75 if memory >= 0 else 300))
        return int(self._random() * 3) + 1


class SplitJitter(Jitter):
    """Seeded random delays, with messages between ``side`` and the other processes held until time ``until``."""

    def __init__(self, seed: int, side: Iterable[int], until: int) -> None:
        super().__init__(seed, n=1)
        self._side = frozenset(side)
        self._until = until

    def delay(self, process: int, memory: int, now: float) -> float:
        delay = super().delay(process, memory, now)
        across = memory < 0 and (process in self._side) != (-1 - memory in self._side)
        return max(delay, self._until - now) if across else delay


class PartitionedSchedule(Schedule):
    """A wrapper that adds the delays of network partitions to another schedule.

    Args:
        schedule: the schedule that chooses the delays without partitions.
        network: the partitions between processes and memories.
        began: the absolute time at which this run began. Partitions are specified in absolute time.
    """

    def __init__(self, schedule: Schedule, network: Network, began: float) -> None:
        self._schedule, self._network, self._began = schedule, network, began
        self.stabilises, self.detection = schedule.stabilises, schedule.detection

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._schedule.leaderships()

    def delay(self, process: int, memory: int, now: float) -> float:
        other = f"m{memory}" if memory >= 0 else f"p{-1 - memory}"
        delay = self._schedule.delay(process, memory, now)
        return LOST if delay == LOST else delay + self._partition_delay(f"p{process}", other, now)

    def answer(self, process: int, memory: int, now: float) -> float:
        return self._schedule.answer(process, memory, now) + self._partition_delay(f"m{memory}", f"p{process}", now)

    def _partition_delay(self, one: str, other: str, now: float) -> float:
        return self._network.extra_latency(one, other, self._began + now) or 0


class Timely(Schedule):
    """A schedule in which some processes are timely and all else is arbitrarily slow (Omega, P18, section 5).

    Timeliness is relative to the steps of other processes, not to time. Time is divided into spans of increasing
    length. A message sent during a span arrives at the span's end. A process that is not timely is stopped in most
    spans, and is the fastest in the rest. A leg of a timely process takes at most `lag` times as long as the shortest
    possible leg, which itself grows without bound.

    Args:
        timely: the ids of the timely processes.
        loss: the probability that a message is lost. Links are fair-lossy.
    """

    lag = 3

    def __init__(self, seed: int, n: int, timely: Sequence[int], loss: float = 0.0) -> None:
        self._random = random.Random(seed).random
        self._timely = frozenset(timely)
        self._others = [process for process in range(n) if process not in self._timely]
        self._stopped: frozenset[int] = frozenset()
        self._loss = loss
        self._span = self._end = 0

    def delay(self, process: int, memory: int, now: float) -> float:
        while self._end <= now:
            self._span += 1
            # Spans grow faster than the shortest leg, so they also grow when measured in steps.
            self._end += self._span**2
            self._stopped = frozenset(other for other in self._others if self._random() < 0.75)
        draw = self._random()
        shortest = 1 + self._span // 8
        if memory < 0:
            return LOST if draw < self._loss else self._end - now + 1 + int(draw * shortest)
        if process in self._timely:
            return self.lag * shortest - int(draw * shortest)
        return (self._end - now if process in self._stopped else 0) + shortest + int(draw * 2)


class Recorded(Schedule):
    """A schedule that replays the choices that a `Recorder` recorded in an earlier run."""

    def __init__(
        self, delays: Sequence[float], leaderships: Sequence[OmegaOutput], stabilises: int, detection: int
    ) -> None:
        self._delays = delays
        self._next = 0
        self._leaderships = leaderships
        self.stabilises = stabilises
        self.detection = detection

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._leaderships

    def delay(self, process: int, memory: int, now: float) -> float:
        position = self._next
        if position == len(self._delays):
            raise UsageError(
                f"the recording ends after {position} choices but the run continues: "
                "it was recorded with another version of the protocol or of rayrdma"
            )
        self._next = position + 1
        return self._delays[position]


class Recorder(Schedule):
    """A wrapper that records every delay that another schedule chooses, for replay with `Recorded`."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self.delays: list[float] = []
        self.stabilises = schedule.stabilises
        self.detection = schedule.detection

    def leaderships(self) -> Sequence[OmegaOutput]:
        return self._schedule.leaderships()

    def delay(self, process: int, memory: int, now: float) -> float:
        self.delays.append(self._schedule.delay(process, memory, now))
        return self.delays[-1]

    def answer(self, process: int, memory: int, now: float) -> float:
        self.delays.append(self._schedule.answer(process, memory, now))
        return self.delays[-1]
