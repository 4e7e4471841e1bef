"""A shard of a batch run of HBO (hybrid Ben-Or consensus): a contiguous range of processes and their memories.

The memory of each process q holds a consensus object, which S_q (q and its neighbours) use to agree on q's vote. A
phase is three steps on every shard, and the results of each step go to all shards as input of the next:

    agree     returns the value of each of the shard's objects: the vote of the member of S_q that gets there first
    speak     returns the message of each live process: the agreed votes of its whole neighbourhood
    hear      returns the next vote of each live process, which receives the messages in its own random order

No step modifies the shard, so a phase can be repeated.

Live processes are called *senders*, and also have a sender index, in ascending order of id. Votes and agreed values are
sent as one byte each. A message is just its votes, because the graph determines on whose behalf each is cast.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np
import numpy.typing as npt

from . import kernels
from .kernels import NO_VOTE, UNSURE
from .population import Population, Votes

LOCAL, COMMON = COINS = "local", "common"
ASYNCHRONOUS, SYNCHRONOUS = ARRIVALS = "asynchronous", "synchronous"


@dataclass(frozen=True)
class Setting:
    """The settings that all shards of a run share.

    Args:
        seed: the seed of all random draws.
        coin: ``local`` gives each process its own coin. ``common`` gives all the same pre-shared coin, which is an
            extension of the paper.
        arrival: with ``asynchronous``, each receiver gets messages in its own order and proceeds as soon as it has
            enough. With ``synchronous``, it receives all messages first.
    """

    seed: int
    coin: str = LOCAL
    arrival: str = ASYNCHRONOUS


@dataclass(frozen=True)
class Summary:
    """A shard's report on one phase.

    Attributes:
        represented: the maximum number of processes whose votes any one receiver got. 0 if there are no receivers.
        violations: the invariant violations that this shard can detect on its own.
        stuck: the number of receivers that got votes for too few processes to proceed.
        taken: a histogram as two arrays: message counts, and the number of receivers that took each count.
        published: the number of bytes that the shard sent to all shards.
        decided: the numbers of the shard's processes that decide 0 and 1 in this phase.
        estimates: the numbers of the shard's processes that enter the next round with 0 and 1. Set in phase P, the
            second of a round, before any decision is announced.
        seconds: the CPU time that the shard's actor has used since it started. 0 if the shard is not an actor.
        peak_bytes: the peak RAM use of the shard's actor. 0 if the shard is not an actor.
    """

    represented: int
    violations: list[str]
    stuck: int
    taken: tuple[npt.NDArray[np.int32], npt.NDArray[np.int64]]
    published: int
    decided: tuple[int, ...] = (0, 0)
    estimates: tuple[int, ...] = (0, 0)
    seconds: float = 0.0
    peak_bytes: int = 0


class Shard:
    """The live processes among ``first`` to ``last`` - 1, and the memories of that whole range."""

    def __init__(self, setting: Setting, population: Population, first: int, last: int) -> None:
        self.setting = setting
        self.first, self.last = first, last
        self.n = population.n
        self.need = self.n // 2 + 1
        self.settle(population)

    def settle(self, population: Population) -> None:
        """Build the index arrays for ``population``. Called at the start, and again when other shards are lost."""
        first, last = self.first, self.last
        senders, indptr, indices = population.senders, population.indptr, population.indices
        own = slice(*np.searchsorted(senders, (first, last)))
        self.processes = senders[own]
        self._inputs = population.inputs[self.processes]
        self._memory_available = population.memory_available
        # The processes that each sender's message votes for, and the slice of that array for this shard's senders.
        self._pointers, self._spoken = rows_of(senders, indptr, indices)
        self._own = slice(*self._pointers[[own.start, own.stop]].tolist())
        # The live processes that may use each of this shard's consensus objects, as sender indices.
        members = indices[indptr[first] : indptr[last]]
        live = population.alive[members]
        before = np.concatenate([[0], np.cumsum(live)])
        self._member_pointers = before[indptr[first : last + 1] - indptr[first]]
        self._members = np.searchsorted(senders, members[live]).astype(np.int32)

    def inputs(self) -> Votes:
        """Return the initial votes of the shard's live processes."""
        return self._inputs

    def agree(self, phase: int, *votes: Votes) -> Votes:
        """Return the value of each of the shard's consensus objects, or `NO_VOTE` for one that has no live user."""
        agreed: Votes = kernels.agree(
            self.setting.seed, phase, self.first, self._member_pointers, self._members, np.concatenate(votes)
        )
        return agreed

    def speak(self, phase: int, *agreed: Votes) -> Votes:
        """Return the concatenated messages of the shard's live processes, given all shards' agreed values."""
        values = np.full(self.n, NO_VOTE, np.int8)
        values[self._memory_available] = np.concatenate(agreed)
        return values[self._spoken[self._own]]

    def hear(self, phase: int, *broadcasts: Votes) -> tuple[Votes, Summary]:
        """Deliver all messages to the live processes. Return their next votes and a summary."""
        messages = np.concatenate(broadcasts)
        violations = self._find_violations(phase, messages)
        taken, represented, counts = self._receive(phase, messages)
        if (counts.sum(axis=1) != represented).any():
            violations.append("H4: a process received two different votes for the same process")
        votes = np.select([counts[:, 0] >= self.need, counts[:, 1] >= self.need], [0, 1], UNSURE).astype(np.int8)
        summary = Summary(
            represented=int(represented.max(initial=0)),
            violations=violations,
            stuck=int((represented < self.need).sum()),
            taken=np.unique(taken, return_counts=True),
            published=len(self.processes) + self.last - self.first + self._own.stop - self._own.start,
        )
        if phase % 2 == 0:
            return votes, summary
        estimates = self._estimates(phase // 2 + 1, counts)
        return estimates, replace(summary, decided=_tally(votes, 3)[:UNSURE], estimates=_tally(estimates, 2))

    def _find_violations(self, phase: int, messages: Votes) -> list[str]:
        """Check the messages for H1 (one value per represented process) and H2 (one proposed value per round)."""
        values = np.full(self.n, NO_VOTE, np.int8)
        values[self._spoken] = messages
        if (values[self._spoken] != messages).any():
            return ["H1: two different votes were sent on behalf of one process"]
        if phase % 2 and (values == 0).any() and (values == 1).any():
            return ["H2: two values are proposed in one round"]
        return []

    def _receive(self, phase: int, messages: Votes) -> tuple[npt.NDArray[np.int32], ...]:
        """Return, per receiver: the messages taken, the processes represented, and the counts of 0, 1 and '?' votes."""
        words = -(-self.n // 64)
        codes = self._spoken + messages.astype(np.int32) * np.int32(64 * words)
        receivers = len(self.processes)
        # With synchronous arrival every receiver takes all messages, so compute the result once for all.
        if self.setting.arrival == SYNCHRONOUS:
            heard = np.zeros((3, 64 * words), bool)
            heard.reshape(-1)[codes] = True
            taken = np.full(receivers, len(self._pointers) - 1, np.int32)
            represented = np.full(receivers, heard.any(axis=0).sum(), np.int32)
            return taken, represented, np.tile(heard.sum(axis=1).astype(np.int32), (receivers, 1))
        return kernels.hear(self.setting.seed, phase, self.processes, self._pointers, codes, words, self.need)

    def _estimates(self, round: int, counts: npt.NDArray[np.int32]) -> Votes:
        """Return each process's estimate after phase P: a value that it saw proposed, or else a coin toss."""
        if self.setting.coin == COMMON:
            coins = toss(self.setting.seed, kernels.COMMON_COIN, round, np.zeros(1, np.int32))
        else:
            coins = toss(self.setting.seed, kernels.COIN, round, self.processes)
        return np.select([counts[:, 0] > 0, counts[:, 1] > 0], [0, 1], coins).astype(np.int8)


def toss(seed: int, purpose: int, round: int, processes: npt.NDArray[np.int32]) -> Votes:
    """Return a fair coin toss, 0 or 1, for each of ``processes``."""
    words: npt.NDArray[np.uint64] = kernels.draws(seed, purpose, round, processes)
    return (words >> np.uint64(63)).astype(np.int8)


def rows_of(
    rows: npt.NDArray[np.int32], indptr: npt.NDArray[np.int64], indices: npt.NDArray[np.int32]
) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int32]]:
    """Select rows of a compressed sparse row matrix. Return their start offsets and their concatenated contents."""
    lengths = indptr[rows + 1] - indptr[rows]
    pointers = np.concatenate([np.zeros(1, np.int64), np.cumsum(lengths)])
    return pointers, indices[np.repeat(indptr[rows] - pointers[:-1], lengths) + np.arange(pointers[-1])]


def _tally(votes: npt.NDArray[Any], values: int) -> tuple[int, ...]:
    return tuple(np.bincount(votes, minlength=values).tolist())


def total(tallies: Sequence[tuple[int, ...]]) -> tuple[int, ...]:
    """Return the element-wise sum of several tallies."""
    return tuple(map(sum, zip(*tallies, strict=True)))
