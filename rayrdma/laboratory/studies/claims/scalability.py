"""Measure the talk's scalability row: count the state per NIC, and run Hybrid Ben-Or with up to 100,000 processes.

The claim that many connections slow a NIC down is about hardware and is not a theorem. `rayrdma.clusters.nic` models
it.
"""

from __future__ import annotations

import msgspec

from rayrdma.clusters.nic import NicCache
from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.results.result import DECIDED
from rayrdma.model.protocol import Protocol
from rayrdma.protocols.disk_paxos import DiskPaxos
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from rayrdma.protocols.paxos import Paxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos

SIZES = (10, 100, 1_000, 10_000, 100_000)
DEGREE = 16
CRASHED_FRACTION = 0.7


class ScaleMeasured(msgspec.Struct, frozen=True):
    """The scalability results for one number of processes.

    Attributes:
        degree: the degree of the random regular graph on which Hybrid Ben-Or runs.
        connections: per protocol, the connections from a memory's NIC to the memory's users, other than its owner.
        permissions: per protocol, the (process, region) permission entries that a memory's NIC must hold.
        operation_ns: per protocol, the cost of an operation according to the NIC cache model.
        survivors: the number of live processes in the run. The others crashed before the start.
        arrival: ``asynchronous`` if each process receives messages in its own order; ``synchronous`` if all arrive at
            once.
        rounds: the number of rounds that the run took.
        seconds: the mean duration of a round.
        messages: the mean number of messages that a process receives in a phase.
        holds: True if all survivors decided.
    """

    processes: int
    degree: int
    connections: dict[str, int]
    permissions: dict[str, int]
    operation_ns: dict[str, float]
    survivors: int
    arrival: str
    rounds: int
    seconds: float
    messages: float
    verdict: str
    reason: str
    holds: bool


def measure_scale(n: int) -> ScaleMeasured:
    """Count the state per NIC for ``n`` processes, and run Hybrid Ben-Or once in the current OS process."""

    # These imports load compiled kernels, so defer them until they are needed.
    from rayrdma.laboratory.simulator.batch.shard import ASYNCHRONOUS, SYNCHRONOUS
    from rayrdma.laboratory.studies.scale.run import ScaleConfig, run_scale
    from rayrdma.laboratory.studies.tradeoff.sweep import MAX_ASYNCHRONOUS_PROCESSES

    degree = min(DEGREE, n // 2 - 1)  # keep small graphs sparse: ten processes get degree 4
    topology = make_topology("random-regular", processes=n, degree=degree)
    arrival = ASYNCHRONOUS if n <= MAX_ASYNCHRONOUS_PROCESSES else SYNCHRONOUS
    result = run_scale(ScaleConfig(topology, "random", CRASHED_FRACTION, coin="common", arrival=arrival, engine="sim"))
    # With all-to-all sharing, a memory has n users. On a graph, its users are its owner and the owner's neighbours.
    users: dict[type[Protocol], int] = {DiskPaxos: n, Paxos: 0, ProtectedMemoryPaxos: n, HybridBenOr: degree + 1}
    connections = {protocol.name: max(0, count - 1) for protocol, count in users.items()}
    model = NicCache()
    return ScaleMeasured(
        processes=n,
        degree=degree,
        connections=connections,
        permissions={protocol.name: _entries(protocol, count) for protocol, count in users.items()},
        operation_ns={name: model.operation_ns(count) for name, count in connections.items()},
        survivors=result.survivors,
        arrival=arrival,
        rounds=result.rounds,
        seconds=sum(result.phase_seconds) / result.rounds,
        messages=result.messages_mean,
        verdict=result.verdict,
        reason=result.reason,
        holds=result.verdict == DECIDED,
    )


def _entries(protocol: type[Protocol], users: int) -> int:
    """Count the (process, region) permission entries of one memory, given the number of processes that share it."""
    if not users:
        return 0
    return sum(len(region.permission.readers | region.permission.write) for region in protocol.regions(users))
