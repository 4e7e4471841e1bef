"""Measure the cost of Byzantine fault tolerance on Ray: the fast path (Cheap Quorum) and the backup protocol."""

from __future__ import annotations

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.operations import WRITE
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Value
from rayrdma.model.trace import Issued, Noted
from rayrdma.protocols.cheap_quorum import VAL, CheapQuorum
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.protocols.robust_backup import RobustBackupPaxos
from rayrdma.system.ray_support.cluster import ray_session

from .figures import Figure, against, figure

ROUNDS = 150
BACKUP_ROUNDS = 20
GROUP_SIZES = (3, 5, 7)
SECOND_NS = 1e9


class OneSignature(Protocol):
    """A dummy protocol in which process 0 signs once, to measure the cost of a signature inside a process actor."""

    name = "one-signature"
    needs_memories = False

    async def propose(self, value: Value) -> None:
        if self.process.id == 0:
            self.process.sign(VAL, value)
        self.process.decide("signed")


def fast_path(rounds: int = ROUNDS) -> list[Figure]:
    """Measure the leader's time to decide over shm on Ray, for Protected Memory Paxos and for Cheap Quorum.

    Cheap Quorum's baseline is two Paxos decisions plus one signature.
    """
    with ray_session():
        paxos, cheap, signature = (
            figure(
                f"{what}, on Ray", [_leader_decision_ns(observation) for observation in _rounds(protocol, 3, rounds)]
            )
            for what, protocol in (
                ("Protected Memory Paxos decision", ProtectedMemoryPaxos),
                ("Cheap Quorum decision", CheapQuorum),
                ("one Ed25519 signature", OneSignature),
            )
        )
    both = Figure("two such decisions and one signature", 2 * paxos.p50 + signature.p50, None, "us")
    return [paxos, signature, against(cheap, both.name, both)]


def backup(rounds: int = BACKUP_ROUNDS) -> list[Figure]:
    """Measure Robust Backup(Paxos) for each number of processes in `GROUP_SIZES`.

    The time to the first decision and the number of signatures are measured on Ray over shared memory. The number of
    messages and the bytes written come from the simulator.
    """
    figures = []
    with ray_session():
        for n in GROUP_SIZES:
            observed = _rounds(RobustBackupPaxos, n, rounds)
            name = f"Robust Backup(Paxos), n = {n}:"
            times = [min(decided.time for decided in observation.decisions) * SECOND_NS for observation in observed]
            signatures = [sum(created for created, _ in observation.signatures.values()) for observation in observed]
            messages, written = _simulated(n)
            figures += [
                figure(f"{name} first decision on Ray", times, "ms", 1e-6),
                figure(f"{name} signatures of all on Ray", signatures, "", 1),
                Figure(f"{name} messages of all, simulated", messages, None, ""),
                Figure(f"{name} written to every memory, simulated", written / 1024, None, "KiB"),
            ]
    return figures


def _rounds(protocol: type[Protocol], n: int, rounds: int) -> list[Observation]:
    with Coordinator.start(Scenario(protocol, _inputs(n), 3, transport="shm")) as coordinator:
        return [coordinator.run_round(instance) for instance in range(1, rounds + 1)]


def _leader_decision_ns(observation: Observation) -> float:
    """Return the time that process 0, the leader, took to decide, in nanoseconds."""
    return next(decided.time for decided in observation.decisions if decided.process == 0) * SECOND_NS


def _simulated(n: int) -> tuple[int, int]:
    """Simulate one fault-free instance, and return the number of broadcasts and the bytes written to each memory."""
    (simulated,) = simulate(Scenario(RobustBackupPaxos, _inputs(n), 3))
    trace = simulated.observation.trace or ()
    writes = (event for event in trace if isinstance(event, Issued) and event.operation is WRITE and event.memory == 0)
    messages = sum(isinstance(event, Noted) and event.what == "broadcast" for event in trace)
    return messages, sum(len(ENCODE(write.argument)) for write in writes)


def _inputs(n: int) -> tuple[str, ...]:
    return tuple(f"v{id}" for id in range(n))
