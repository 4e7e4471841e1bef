"""Batch runs in this process, with everything that is said in them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import numpy as np

from rayrdma.laboratory.simulator.batch.population import Population
from rayrdma.laboratory.simulator.batch.rounds import BatchRun, LocalShards, ShardsLost, run_rounds
from rayrdma.laboratory.simulator.batch.shard import Setting, Shard

from .naive import Graph


class Listening(LocalShards):
    """Keeps the votes with which every phase began and what its steps returned, of all shards one after the other.

    Args:
        losses: shards that are lost at the end of a phase, before they tell of it.
    """

    def __init__(self, losses: Mapping[int, int], *arguments: Any) -> None:
        self.losses = dict(losses)
        self.lost: dict[int, range] = {}
        self.said: dict[str, list[list[Any]]] = {"votes": [], "agree": [], "speak": []}
        super().__init__(*arguments)

    def call(self, method: str, *arguments: Any) -> list[Any]:
        answers = super().call(method, *arguments)
        if method == "agree":
            self.said["votes"].append([vote for votes in arguments[1:] for vote in votes.tolist()])
        if method in self.said:
            self.said[method].append([vote for answer in answers for vote in answer.tolist()])
        return answers

    def get(self, answers: Sequence[Any]) -> list[Any]:
        phase = len(self.said["speak"]) - 1
        if phase in self.losses:
            position = self.losses.pop(phase) % len(self.shards)
            self.lost[phase] = range(*self.spans[position])
            for steps in self.said.values():
                steps.pop()
            raise ShardsLost([position])
        return super().get(answers)


@dataclass
class Batch:
    course: BatchRun
    said: dict[str, list[list[Any]]]
    lost: dict[int, range]

    @property
    def verdict(self) -> str:
        course = self.course
        if course.violation is not None:
            return "violated"
        return "blocked" if course.blocked else "unknown" if course.value is None else "decided"

    @property
    def taken(self) -> list[int]:
        return [int(many) for many in np.repeat(np.arange(len(self.course.taken)), self.course.taken)]


def run_batch(
    graph: Graph,
    live: Sequence[int],
    inputs: Sequence[int],
    setting: Setting,
    *,
    rounds: int,
    shards: int = 1,
    kind: type[Shard] = Shard,
    losses: Mapping[int, int] = MappingProxyType({}),
) -> Batch:
    n = len(graph)
    rows = [sorted({p, *graph[p]}) for p in range(n)]
    indptr = np.concatenate([[0], np.cumsum([len(row) for row in rows])]).astype(np.int64)
    indices = np.array([q for row in rows for q in row], np.int32)
    alive = np.zeros(n, bool)
    alive[list(live)] = True
    population = Population(alive, np.array(inputs, np.int8), indptr, indices)
    listening = Listening(losses, setting, population, shards, kind)
    return Batch(run_rounds(listening, rounds), listening.said, listening.lost)
