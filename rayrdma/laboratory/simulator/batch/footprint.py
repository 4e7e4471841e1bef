"""The RAM use of a batch run: estimated before it starts, and measured when it ends.

A batch run simulates consensus among very many processes with NumPy arrays. The processes are split into *shards*,
which exchange their votes in each *phase*, half of a round.
"""

from __future__ import annotations

import resource
import sys
from pathlib import Path

from .population import Population

IDLE_ACTOR_BYTES = 150 * 2**20
"""The RAM of an idle actor that has loaded numpy and the compiled kernels."""
PER_PROCESS_BYTES = 64
PER_NEIGHBOUR_BYTES = 16
"""The driver's RAM per neighbourhood entry: the graph, plus temporary arrays while the neighbourhoods are built."""
PER_VOTE_BYTES = 40
"""A shard's peak RAM per vote in a phase's messages.

The peak comes while the senders' rows are extracted from the graph, which takes three 64-bit positions per vote.
"""


def published_bytes(population: Population) -> int:
    """Return the bytes that all shards publish in one phase: one per vote, agreed value and message entry."""
    return len(population.senders) + population.n + population.votes_per_phase


def stored_bytes(population: Population) -> int:
    """Return the bytes that Ray's object store must hold: the population, and the arrays of two phases."""
    arrays = (population.alive, population.inputs, population.indptr, population.indices)
    return sum(array.nbytes for array in arrays) + 2 * published_bytes(population)


def local_peak_bytes(population: Population, shards: int) -> int:
    """Estimate the peak RAM of one process that holds ``shards`` shards."""
    shard = PER_PROCESS_BYTES * population.n + PER_VOTE_BYTES * population.votes_per_phase
    return PER_PROCESS_BYTES * population.n + PER_NEIGHBOUR_BYTES * len(population.indices) + shards * shard


def node_peak_bytes(population: Population, actors: int) -> int:
    """Estimate the peak RAM of a node that runs the driver and ``actors`` actors with one shard each."""
    return local_peak_bytes(population, actors) + actors * IDLE_ACTOR_BYTES + stored_bytes(population)


def peak_bytes() -> int:
    """Return the peak resident set size of this process, including shared memory."""
    try:
        for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines():
            # Prefer VmHWM: the peak that getrusage reports is inherited from the parent process.
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
    except OSError:
        pass  # not Linux
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
