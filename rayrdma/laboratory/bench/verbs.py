"""Measure the verbs transport on this host's RDMA device, against raw pyverbs in the same run.

The baseline ("bare") posts a prebuilt work request of the same size and polls for its completion. Reading the clock can
be slow in a virtual machine, so operations are timed in bursts.

A *memory* is a set of registers that is accessed over RDMA, and its *agent* is the server that changes its permissions.
As in real runs, both are in a separate process. An *instance* is one numbered run of a protocol.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import platform
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from multiprocessing.connection import Connection as Pipe
from typing import TYPE_CHECKING, Any

from rayrdma.installed import versions
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, WRITE
from rayrdma.model.permissions import everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import Region
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.protocols.protected_memory_paxos import SLOTS, ProtectedMemoryPaxos
from rayrdma.transports.connection import PENDING
from rayrdma.transports.direct import Direct
from rayrdma.transports.verbs.here import open_device

from .arena import lone_process
from .figures import Bench, Figure, against, figure
from .suite import BenchProgress

if TYPE_CHECKING:
    from rayrdma.transports.verbs.connection import VerbsConnection
    from rayrdma.transports.verbs.lines import Line, Port

MEMORIES = 3
N = 2
MEMORY_SETS = 8
CALLS_PER_BURST = 20
BURSTS = 60
HOST = "127.0.0.1"
PARTS = 5
TEXT = "x" * 46
"""The value to write. Together with the register's header and encoding it takes 64 bytes."""
PAYLOAD_BYTES = 64
PLAIN = Region("plain", 1, exclusive_writer(0, N), legal_change=exclusive_write_to_caller, register_bytes=48)
SHARED = Region("shared", 1, everyone(N))
SECRETS = {"first": 0, "second": 1}


def run_verbs_bench(progress: BenchProgress = lambda what, done, parts: None) -> Bench:
    """Run all verbs benchmarks, and call ``progress`` before each part.

    Raises:
        EnvironmentProblem: this host, or a node of the Ray cluster, has no usable RDMA device.
    """
    progress("set-up", 0, PARTS)
    with _verbs_fixture() as arena:
        progress("operations", 1, PARTS)
        figures = operations(arena)
        progress("decisions", 2, PARTS)
        figures += decisions(arena)
        progress("permissions", 3, PARTS)
        figures += permission_changes(arena, figures[0])
        device = str(arena.device)
    progress("replicated actors", 4, PARTS)
    return Bench(figures + compare_transports(), versions() | {"kernel": platform.release(), "device": device})


def compare_transports() -> list[Figure]:
    """Measure a replicated actor's call and failover over verbs, each against TCP or shared memory."""
    from rayrdma.actors.bench.transport_benchmark import time_transports  # imported late: the fixture forks

    pair, figures = time_transports(), []
    labels = [f"{each.transport}, {each.nodes} node{'s' * (each.nodes > 1)}" for each in pair]
    calls = [figure(f"actor call, {label}", each.calls) for label, each in zip(labels, pair, strict=True)]
    failovers = [
        figure(f"actor failover, {label}", each.failovers, "ms", 1e-6) for label, each in zip(labels, pair, strict=True)
    ]
    for verbs, baseline in calls, failovers:
        figures += [baseline, against(verbs, pair[1].transport, baseline)]
    return figures


class VerbsFixture:
    """The fixture of the verbs benchmarks: the connections of two processes to memories on the RDMA device."""

    def __init__(self, endpoints: Sequence[str], hosts: Pipe) -> None:
        from rayrdma.transports.verbs.connection import VerbsConnection
        from rayrdma.transports.verbs.lines import Port

        self.device = open_device()
        self._hosts = hosts
        self.port = Port(self.device)
        self.other_port = Port(self.device)
        regions = [PLAIN, SHARED]
        plain, *paxos = endpoints
        self.first = VerbsConnection(self.port, plain, "first", regions, 0, N)
        self.second = VerbsConnection(self.other_port, plain, "second", regions, 1, N)
        self.regions = ProtectedMemoryPaxos.regions(N)
        connections = [VerbsConnection(self.port, endpoint, "first", self.regions, 0, N) for endpoint in paxos]
        self.sets = [connections[start : start + MEMORIES] for start in range(0, len(connections), MEMORIES)]
        for connection in (self.first, self.second, *connections):
            connection.open(60)
        signer = Signer(0)
        self.identity = Identity(signer, Verifier({0: signer.public}))
        self.instance = 0
        self.next_instance()

    def next_instance(self) -> None:
        """Reset all memories for the next instance, and wait until every connection is ready for it."""
        self.instance += 1
        self._hosts.send(self.instance)
        self._hosts.recv()
        connections = (self.first, self.second, *(one for three in self.sets for one in three))
        for connection in connections:
            connection.start(self.instance)
        for connection in connections:
            while connection.poll() is PENDING:
                pass

    def close(self) -> None:
        """Close the connections, the ports and the device."""
        for connection in (self.first, self.second, *(one for three in self.sets for one in three)):
            connection.close()
        self.port.close()
        self.other_port.close()
        self.device.close()


def run_operation(connection: VerbsConnection, operation: Direct) -> Any:
    """Post an operation, poll until it completes, and return its response."""
    response = connection.post(operation)
    while response is PENDING:
        response = connection.poll()
    return response


def _bare(port: Port, posts: Sequence[tuple[Line, Any]]) -> Callable[[], None]:
    """Return a function that posts one work request on each given queue pair and polls until all have completed."""
    from rayrdma.transports.verbs.device import SUCCESS

    posting = [(line.pair.post, request) for line, request in posts if line.pair is not None]
    poll = port.completions.queue.poll
    count = len(posting)

    def once() -> None:
        for post, request in posting:
            post(request)
        left = count
        while left:
            found, completed = poll(count)
            for completion in completed if found else ():
                if completion.status != SUCCESS:
                    raise AssertionError("the RDMA device rejected a work request of the baseline measurement")
            left -= found

    return once


def _time_alternately(one: Callable[[], object], other: Callable[[], object]) -> tuple[list[float], list[float]]:
    """Time two functions in alternating bursts. Return each one's mean nanoseconds per call for every burst."""
    times: tuple[list[float], list[float]] = ([], [])
    clock = time.perf_counter_ns
    for _ in range(BURSTS):
        for act, samples in zip((one, other), times, strict=True):
            start = clock()
            for _ in range(CALLS_PER_BURST):
                act()
            samples.append((clock() - start) / CALLS_PER_BURST)
    return times


def operations(arena: VerbsFixture) -> list[Figure]:
    """Measure a WRITE, a READ and a compare-and-swap over a connection, each against the raw pyverbs operation."""
    connection = arena.first
    region = "plain"
    write, read = Direct(WRITE, TEXT, region), Direct(READ, None, region)
    swap = Direct(COMPARE_AND_SWAP, (1, 2), "shared")
    run_operation(connection, write)
    run_operation(connection, read)
    run_operation(connection, Direct(COMPARE_AND_SWAP, (None, 0), "shared"))
    plain, shared = connection.side("plain"), connection.side("shared")
    local = connection.local(connection.room, PAYLOAD_BYTES)
    bares = {
        "WRITE": (plain.line, plain.put(connection.local(0, PAYLOAD_BYTES), 0, plain.keys.write)[0]),
        "READ": (connection.reading, plain.get(local, 0, plain.keys.read)[0]),
        "CAS": (
            shared.line,
            shared.swap(connection.local(connection.word, 8), 0, shared.keys.write, 1, 2)[0],
        ),
    }
    figures = []
    for name, operation in (("WRITE", write), ("READ", read), ("CAS", swap)):
        size = "8 bytes" if name == "CAS" else f"{PAYLOAD_BYTES} bytes"
        times, bare_times = _time_alternately(
            lambda done=operation: run_operation(connection, done),  # type: ignore[misc]
            _bare(arena.port, [bares[name]]),
        )
        bare = figure(f"bare {name}, {size}", bare_times)
        figures += [bare, against(figure(f"verbs {name}, {size}", times), bare.name, bare)]
    return figures


def decisions(arena: VerbsFixture) -> list[Figure]:
    """Measure Protected Memory Paxos decisions on three memories, against one raw WRITE to each of three memories."""
    from rayrdma.transports.verbs.fan import VerbsFan

    taken: list[float] = []
    bare_times: list[float] = []
    clock = time.perf_counter_ns
    for _ in range(BURSTS):
        arena.next_instance()
        # The decision and the raw writes use different sets of memories, so neither warms the other's caches.
        for deciding, written in zip(arena.sets[::2], arena.sets[1::2], strict=True):
            fans = {SLOTS: VerbsFan(deciding, SLOTS)}
            process = lone_process(N, arena.regions, deciding, fans, arena.identity, arena.instance)
            process.begin("a value of some bytes")
            while not process.decided:
                process.step()
            while process.idle_seconds == 0:
                process.step()
            taken.append(process.decided_ns - process.started_ns)
            if process.decision_depth != 2:
                raise AssertionError("the decision did not take the two-delay fast path, so its timing is invalid")
            sides = [(connection, connection.side(SLOTS)) for connection in written]
            bare = _bare(
                arena.port,
                [(side.line, side.put(one.local(0, PAYLOAD_BYTES), 0, side.keys.write)[0]) for one, side in sides],
            )
            start = clock()
            bare()
            bare_times.append(clock() - start)
    three = figure(f"bare WRITE to each of {MEMORIES}, {PAYLOAD_BYTES} bytes", bare_times)
    decision = figure(f"Protected Memory Paxos decision, {MEMORIES} verbs memories", taken)
    return [three, against(decision, three.name, three)]


def permission_changes(arena: VerbsFixture, write: Figure) -> list[Figure]:
    """Measure taking over write permission and reconnecting a queue pair. ``write`` is the baseline: a raw WRITE."""
    taken, reconnected = [], []
    clock = time.perf_counter_ns
    take = [Direct(CHANGE_PERMISSION, exclusive_writer(process, N), "plain") for process in range(N)]
    for _ in range(BURSTS):
        for connection, operation in zip((arena.second, arena.first), reversed(take), strict=True):
            start = clock()
            run_operation(connection, operation)
            taken.append(clock() - start)
        line = arena.first.side("plain").line
        start = clock()
        response = arena.first.begin(arena.first.connect(line))
        while response is PENDING:
            response = arena.first.poll()
        reconnected.append(clock() - start)
    return [
        against(figure("permission switch, by the memory's agent", taken), write.name, write),
        against(figure("queue pair connected anew", reconnected), write.name, write),
    ]


def _host(pipe: Pipe) -> None:
    """Host the benchmark's memories in a child process until the other end of ``pipe`` is closed.

    Send the memories' addresses first, then reset the memories for each instance number that arrives.
    """
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the command's handler would print a traceback
    try:
        device = open_device()
        from rayrdma.transports.verbs.agent import VerbsMemory

        layouts = [[PLAIN, SHARED], *[ProtectedMemoryPaxos.regions(N)] * (MEMORY_SETS * MEMORIES)]
        memories = [VerbsMemory(device, HOST, regions, SECRETS) for regions in layouts]
        pipe.send([memory.address for memory in memories])
        while True:
            instance = pipe.recv()
            for memory in memories:
                memory.reset(instance)
            pipe.send(None)
    except EnvironmentProblem as error:
        pipe.send(error)
    except EOFError:
        pass


@contextlib.contextmanager
def _verbs_fixture() -> Iterator[VerbsFixture]:
    context = multiprocessing.get_context("fork")  # fork now, before this process opens a device or starts a thread
    ours, theirs = context.Pipe()
    host = context.Process(target=_host, args=(theirs,), daemon=True)
    host.start()
    theirs.close()
    try:
        endpoints = ours.recv()
        if isinstance(endpoints, EnvironmentProblem):
            raise endpoints
        arena = VerbsFixture(endpoints, ours)
        try:
            yield arena
        finally:
            arena.close()
    finally:
        ours.close()
        host.terminate()
        host.join()
