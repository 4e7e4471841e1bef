"""The driver of a batch run of HBO (hybrid Ben-Or): runs the shards phase by phase and checks the invariants.

*The schedule.* All live processes go through each phase together. At the consensus object of each process q, a random
member of S_q (q and its neighbours) comes first. Each receiver gets messages in its own uniformly random order,
proceeds as soon as it has enough, and ignores the rest. A decision reaches all processes before the next round's
objects are used, so the run ends with the first round in which a process decides.

That is one legal asynchronous schedule, in which no process is more than one phase ahead. It does not cover processes
in different rounds, or adversaries that order messages by their content. The event-based simulator covers those. At
sizes that both can run, tests/laboratory/studies/scale/lockstep.py makes that simulator follow this schedule.

*When a shard is lost*, its processes crash and its memories disappear, including those of processes that had crashed
earlier. No process can vote on behalf of their owners again. This is outside the paper's model, in which memories
outlive their owners, and HBO as published would wait forever for such a memory. Here a process votes for a neighbour
once that neighbour's memory responds, and never waits for a particular memory. That is equally safe: an object still
returns one value to all, and a quorum is still more than half of all n processes, including the lost ones.

The remaining shards repeat the phase in which a shard was lost. They discard the first attempt, which nothing else
observed, so the run is equivalent to one in which the shard's processes and memories crashed before that phase.
"""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import numpy.typing as npt

from .population import Population
from .shard import Setting, Shard, Summary, total

Span = tuple[int, int]
"""A shard's range of process ids: the first, and one past the last."""


class ShardsLost(Exception):
    """Raised when shards have died. ``positions`` are their indices in the current list of shards."""

    def __init__(self, positions: Collection[int]) -> None:
        super().__init__(positions)
        self.positions = positions


class Shards(ABC):
    """The surviving shards of a run, either in this process or in Ray actors.

    Attributes:
        count: the number of shards at the start.
        population: the processes and memories that remain.
        spans: the range of process ids of each surviving shard.
        last_summaries: the latest summary of each shard, including lost shards.
        published: the total bytes that each shard has sent to all shards.
        places: the Ray node id and address of each shard that is or was an actor.
    """

    def __init__(self, shards: Sequence[Any], population: Population, spans: Sequence[Span]) -> None:
        self.shards, self.population, self.spans = list(shards), population, list(spans)
        self.count = len(self.shards)
        self.last_summaries: dict[Span, Summary] = {}
        self.published: Counter[Span] = Counter()
        self.places: dict[Span, tuple[str, str]] = {}
        self._votes = self.call("inputs")

    def call(self, method: str, *arguments: Any) -> list[Any]:
        """Call a method on every shard. The results can be passed to further calls, or resolved with `get`."""
        return [getattr(shard, method)(*arguments) for shard in self.shards]

    @abstractmethod
    def get(self, answers: Sequence[Any]) -> list[Any]:
        """Resolve the results of `call` to their values.

        Raises:
            ShardsLost: some shards died before they returned a result.
        """

    def run_phase(self, phase: int) -> list[Summary]:
        """Run one phase on all shards and return their summaries. If a shard is lost, repeat the phase without it."""
        while True:
            agreed = self.call("agree", phase, *self._votes)
            messages = self.call("speak", phase, *agreed)
            try:
                heard = self.get(self.call("hear", phase, *messages))
            except ShardsLost as lost:
                self.lose(lost.positions)
                continue
            self._votes = [votes for votes, _ in heard]
            for span, (_, summary) in zip(self.spans, heard, strict=True):
                self.last_summaries[span] = summary
                self.published[span] += summary.published
            return [summary for _, summary in heard]

    def lose(self, positions: Collection[int]) -> None:
        """Remove the shards at ``positions``, and send the reduced population to the others."""
        for position in sorted(positions, reverse=True):
            self.population = self.population.without(*self.spans.pop(position))
            del self.shards[position], self._votes[position]
        try:
            self.get(self.call("settle", self.population))
        except ShardsLost as lost:
            self.lose(lost.positions)


class LocalShards(Shards):
    """Shards that run in this process."""

    def __init__(self, setting: Setting, population: Population, count: int, kind: type[Shard] = Shard) -> None:
        spans = population.cut(count)
        super().__init__([kind(setting, population, *span) for span in spans], population, spans)

    def get(self, answers: Sequence[Any]) -> list[Any]:
        return list(answers)


@dataclass(frozen=True)
class Stage:
    """A progress report of a batch run.

    Attributes:
        decided: the number of processes that have decided.
        live: the number of live processes, all of which must decide.
        exchanged: the bytes that the shards have published since the start.
    """

    round: int
    phase: str
    decided: int
    live: int
    exchanged: int


@dataclass
class BatchRun:
    """The result of a batch run.

    Attributes:
        taken: a histogram: element k counts how often a receiver took exactly k messages in a phase.
        value: the decided value, or None if there was no decision.
        own: the number of processes that decided from the votes that they received.
        told: the number of processes that learned the decision from another process.
        violation: a description of the violated invariant that ended the run, or None.
        blocked: whether the run ended because a process could not get a quorum, or no shard was left.
        represented: the maximum number of processes whose votes any one receiver got in the last phase.
    """

    taken: npt.NDArray[np.int64]
    rounds: int = 0
    value: int | None = None
    own: int = 0
    told: int = 0
    violation: str | None = None
    blocked: bool = False
    represented: int = 0
    phase_seconds: list[float] = field(default_factory=list)


def run_rounds(shards: Shards, max_rounds: int, progress: Callable[[Stage], None] = lambda stage: None) -> BatchRun:
    """Run rounds until a decision, an invariant violation, a blocked phase, or the end of ``max_rounds``."""
    inputs = shards.population.input_counts()
    result = BatchRun(np.zeros(sum(inputs) + 1, np.int64))
    for round in range(1, max_rounds + 1):
        result.rounds = round
        for phase, name in ((2 * round - 2, "R"), (2 * round - 1, "P")):
            progress(Stage(round, name, 0, len(shards.population.senders), shards.published.total()))
            began = time.perf_counter()
            summaries = shards.run_phase(phase)
            result.phase_seconds.append(time.perf_counter() - began)
            for summary in summaries:
                messages, receivers = summary.taken
                result.taken[messages] += receivers
            result.represented = max((summary.represented for summary in summaries), default=0)
            result.violation = find_violation(summaries, phase, inputs)
            result.blocked = not summaries or any(summary.stuck for summary in summaries)
            if result.violation or result.blocked:
                return result
        decided = total([summary.decided for summary in summaries])
        if any(decided):
            live = len(shards.population.senders)
            result.value, result.own = decided.index(max(decided)), sum(decided)
            result.told = live - result.own
            progress(Stage(round, "P", live, live, shards.published.total()))
            break
    return result


def find_violation(summaries: Sequence[Summary], phase: int, inputs: Sequence[int]) -> str | None:
    """Return a description of the first HBO invariant that a phase violated, or None if all held."""
    for summary in summaries:
        if summary.violations:
            return summary.violations[0]
    if phase % 2 == 0 or not summaries:
        return None
    decided = total([summary.decided for summary in summaries])
    if all(decided):
        return "H3: two values are decided"
    for value in (0, 1):
        if decided[value]:
            if not inputs[value]:
                return f"H3: {value} is decided, but is no process's input"
            if total([summary.estimates for summary in summaries])[1 - value]:
                return f"H5: {value} is decided, but a process still has the estimate {1 - value}"
    return None
