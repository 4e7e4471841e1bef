"""The main benchmark suite: the simulator, the transports, the log and the protocols.

Costs are reported with their ratio to a baseline from the same run, because ratios carry over to other hardware and
absolute times do not. Samples of a measurement and of its baseline alternate, so both see the same load on the host.

A *memory* is a set of registers that consensus processes read and write. The "shm" transport keeps it in /dev/shm.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable

from rayrdma.installed import versions
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Jitter
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE
from rayrdma.protocols.cheap_quorum import LEADERS, VAL, CheapQuorum
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.transports import SHARED_MEMORY

from .arena import BURSTS, DECISION_ROW_NAME, MEMORIES, PAYLOAD, shm_fixture
from .explorer import explorer
from .figures import Bench, Figure, against, figure

BenchProgress = Callable[[str, int, int], None]
"""A progress callback. Its arguments are the current part's name, the number of finished parts, and the total."""
PARTS = 7


def run_bench(progress: BenchProgress = lambda what, done, parts: None) -> Bench:
    """Run all benchmarks of the suite, and call ``progress`` before each part.

    Raises:
        EnvironmentProblem: shared memory or Ray is unavailable.
    """
    from .byzantine import backup, fast_path  # imported lazily, because these modules import Ray
    from .carriers import carriers, direct_call, measure_failover
    from .log import log

    progress("simulator", 0, PARTS)
    figures = simulator()
    progress("explorer", 1, PARTS)
    figures += explorer()
    progress("shared memory", 2, PARTS)
    figures += shared_memory()
    decision = next(figure for figure in figures if figure.name == DECISION_ROW_NAME)
    figures += signed_decision()
    progress("the log", 3, PARTS)
    figures += log()
    progress("channels, calls and messages", 4, PARTS)
    figures += carriers(decision) + direct_call()
    progress("failover", 5, PARTS)
    figures.append(measure_failover())
    progress("Byzantine protocols", 6, PARTS)
    figures += fast_path() + backup()
    return Bench(figures, versions())


def simulator(seconds: float = 2.0) -> list[Figure]:
    """Measure simulator runs and events per second on one core.

    Each run has 3 processes, 2 of which compete to lead, and 3 memories. Tracing is off.
    """
    rates, events = [], []
    end = time.perf_counter() + seconds
    seed = 0
    while time.perf_counter() < end:
        happened = 0
        start = time.perf_counter()
        for _ in range(200):
            seed += 1
            kernel = Kernel(ProtectedMemoryPaxos, ("a", "b", "c"), 3, Jitter(seed, 3, contenders=2, until=30))
            kernel.run()
            happened += kernel.events
        elapsed = time.perf_counter() - start
        rates.append(200 / elapsed)
        events.append(happened / elapsed)
    return [
        Figure("simulator, runs a second", statistics.median(rates), None, "1/s"),
        Figure("simulator, events a second", statistics.median(events), None, "1/s"),
    ]


def shared_memory(bursts: int = BURSTS) -> list[Figure]:
    """Measure a decision, a write and a read over shm. The baseline copies 64 bytes into three mappings in Python.

    The four measurements alternate, and successive decisions use different sets of memories.
    """
    if not SHARED_MEMORY.is_dir():
        raise EnvironmentProblem("the shm transport needs /dev/shm, which does not exist on this host")
    decisions, copies, writes, reads = [], [], [], []
    clock = time.perf_counter_ns
    with shm_fixture() as arena:
        for instance in range(1, bursts + 1):
            for process in arena.processes(instance):
                process.begin("a value of some bytes")
                decisions.append(process.decided_ns - process.started_ns)
                if process.decision_depth != 2:
                    raise AssertionError("the decision did not take the two-delay fast path, so its timing is invalid")
                start = clock()
                for mapping in arena.bare:
                    mapping[64:128] = PAYLOAD
                copies.append(clock() - start)
                start = clock()
                arena.connection.post(arena.write)
                writes.append(clock() - start)
                start = clock()
                arena.connection.post(arena.read)
                reads.append(clock() - start)
    bare = figure("64 bytes copied into three mappings", copies)
    return [
        bare,
        against(figure(DECISION_ROW_NAME, decisions), bare.name, bare),
        figure("shm write, 64 bytes, one memory", writes),
        figure("shm read, 64 bytes, one memory", reads),
    ]


def signed_decision(bursts: int = BURSTS // 3) -> list[Figure]:
    """Measure a decision of Cheap Quorum's leader over shm.

    The baseline is two Protected Memory Paxos decisions plus one signature. The three measurements alternate.
    """
    signed, crash, signatures = [], [], []
    value = "a value of some bytes"
    clock = time.perf_counter_ns
    with shm_fixture() as plain, shm_fixture(CheapQuorum, LEADERS) as byzantine:
        statement = ENCODE(plain.identity.signatures(1).sign(VAL, value))
        for instance in range(1, bursts + 1):
            pairs = zip(plain.processes(instance), byzantine.processes(instance), strict=True)
            for process, leader in pairs:
                process.begin(value)
                crash.append(process.decided_ns - process.started_ns)
                leader.begin(value)
                signed.append(leader.decided_ns - leader.started_ns)
                if (leader.decision_depth, process.decision_depth) != (2, 2):
                    raise AssertionError("a decision did not take the two-delay fast path, so its timing is invalid")
                start = clock()
                plain.signer.sign(statement)
                signatures.append(clock() - start)
    signature, paxos = figure("one Ed25519 signature", signatures), figure(DECISION_ROW_NAME, crash)
    both = Figure(
        f"two decisions of {ProtectedMemoryPaxos.name} and one signature", 2 * paxos.p50 + signature.p50, None, "us"
    )
    return [signature, against(figure(f"Cheap Quorum decision, {MEMORIES} shm memories", signed), both.name, both)]
