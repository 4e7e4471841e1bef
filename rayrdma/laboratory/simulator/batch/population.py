"""The participants of a batch run: which processes are alive, their inputs, and their shared-memory graph."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np
import numpy.typing as npt

Votes = npt.NDArray[np.int8]
"""An array of votes, each 0, 1 or `kernels.UNSURE`."""


@dataclass(frozen=True, eq=False)
class Population:
    """All processes of a run, as arrays. The graph is in compressed sparse row form.

    Args:
        alive: for each process, whether it is alive. The memory of a crashed process may still be available.
        inputs: each process's input, 0 or 1.
        indptr: the offset in ``indices`` at which each process's closed neighbourhood starts.
        indices: the concatenated closed neighbourhoods (a process and its neighbours). A process votes on behalf of its
            neighbourhood, whose members may use the consensus object in its memory. A process whose memory is lost has
            an empty neighbourhood and appears in no other.
    """

    alive: npt.NDArray[np.bool_]
    inputs: Votes
    indptr: npt.NDArray[np.int64]
    indices: npt.NDArray[np.int32]

    @property
    def n(self) -> int:
        return len(self.alive)

    @cached_property
    def senders(self) -> npt.NDArray[np.int32]:
        """The ids of the live processes, in ascending order."""
        return np.flatnonzero(self.alive).astype(np.int32)

    @cached_property
    def votes_per_phase(self) -> int:
        """The total number of votes in all messages of a phase: the sum of the senders' neighbourhood sizes."""
        return int(np.diff(self.indptr)[self.senders].sum())

    @property
    def memory_available(self) -> npt.NDArray[np.bool_]:
        """For each process, whether its memory is still available."""
        return np.diff(self.indptr) > 0

    def without(self, first: int, last: int) -> Population:
        """Return the population after processes ``first`` to ``last`` - 1 are lost together with their memories."""
        alive = self.alive.copy()
        alive[first:last] = False
        kept = (self.indices < first) | (self.indices >= last)
        kept[self.indptr[first] : self.indptr[last]] = False
        indptr = np.concatenate([np.zeros(1, np.int64), np.cumsum(kept)])[self.indptr]
        return Population(alive, self.inputs, indptr, self.indices[kept])

    def represented(self) -> int:
        """Return the number of processes on whose behalf some live process votes: |N[C]| for the live set C."""
        spoken_for = np.zeros(self.n, bool)
        spoken_for[self.indices[np.repeat(self.alive, np.diff(self.indptr))]] = True
        return int(spoken_for.sum())

    def input_counts(self) -> tuple[int, int]:
        """Return the numbers of live processes with input 0 and with input 1."""
        zeros, ones = np.bincount(self.inputs[self.senders], minlength=2).tolist()
        return zeros, ones

    def cut(self, shards: int) -> list[tuple[int, int]]:
        """Split the process ids into ``shards`` half-open ranges with nearly equal numbers of live processes.

        The numbers differ by at most 1.
        """
        edges = [self.senders[len(self.senders) * shard // shards] for shard in range(1, shards)]
        starts = [0, *map(int, edges)]
        return list(zip(starts, [*starts[1:], self.n], strict=True))
