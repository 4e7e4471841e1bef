"""A simulated run costs what its graph and its messages cost. These tests count calls and bytes, never time."""

from __future__ import annotations

import json
import sys
import tracemalloc
from itertools import product
from pathlib import Path
from unittest.mock import patch

import pytest

from rayrdma import (
    After,
    Crash,
    CrashSet,
    Experiment,
    Partition,
    Pause,
    Permission,
    Protocol,
    Record,
    Region,
    Restart,
    RunConfig,
    ScalingConfig,
    Violation,
    make_topology,
    replay,
)
from rayrdma.laboratory import experiment
from rayrdma.laboratory.results import recording, repetition, trace_file
from rayrdma.laboratory.simulator import budget, tracing
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.keys import identity
from rayrdma.laboratory.simulator.omega import SimulatedOmega
from rayrdma.model.errors import ProtocolError
from rayrdma.model.graph import complete
from rayrdma.model.permissions import everyone, exclusive_writer
from rayrdma.model.trace import Sent
from rayrdma.system import capacity
from rayrdma.system.capacity import NotEnoughMemory


class Ball(Record, frozen=True):
    number: int


class Bag(Record, frozen=True):
    numbers: list[int]


class PingPong(Protocol):
    name, messages, problem = "ping-pong", (Ball, Bag), ()
    needs_memories = elects = decides = False
    usual_processes = 2
    hits = 300

    def ball(self, number):
        return Ball(number)

    async def propose(self, value):
        for number in range(self.hits):
            self.process.send(1 - self.process.id, ball := self.ball(number))
            assert (await self.process.receive(Ball, Bag))[1] == ball


class MutablePingPong(PingPong):
    def ball(self, number):
        return Bag([number])


class Neighbourly(Protocol):
    """Each process writes to a neighbour, waits for a write in its own memory, greets that neighbour, and decides."""

    name, messages = "neighbourly", (Ball,)
    needs_graph = recovers = True

    @classmethod
    def regions(cls, n):
        return [Region("r", 1, everyone(n))]

    async def propose(self, value):
        process = self.process
        process.decide("v0")
        await process.sleep(1 + process.id)
        await process.write((process.id + 1) % process.n, "r", 0, 1)
        process.send((process.id + 1) % process.n, Ball(0))
        watch = process.watch(process.id)
        await watch.changed()
        await watch.changed()


class Starved(Protocol):
    name, messages = "starved", (Ball,)
    needs_memories = False

    async def propose(self, value):
        await self.process.receive(Ball, quorum=self.process.n)


class RollCall(Protocol):
    """Process 0 takes one message of each process in the reverse order of their arrival, and then the others."""

    name, messages = "roll-call", (Ball,)
    needs_memories = False

    async def propose(self, value):
        process = self.process
        for number in range(3):
            process.send(0, Ball(number))
        process.decide("v0")
        if process.id == 0:
            await process.sleep(5)
            for number, sender in product(range(2), reversed(range(process.n))):
                assert await process.receive(Ball, sender=sender) == (sender, Ball(number))
            for sender in range(process.n):
                assert await process.receive(Ball) == (sender, Ball(2))
            assert not process.has_message(Ball)


class Gather(Protocol):
    """Process 0 has a task for each sender, and their messages arrive in the reverse order of those tasks."""

    name, messages = "gather", (Ball, Bag)
    needs_memories = False

    async def propose(self, value):
        process = self.process

        async def hear(sender):
            assert await process.receive(Ball, sender=sender) == (sender, Ball(0))

        process.send(0, Ball(0))
        if process.id == 0:
            with process.nursery() as nursery:
                for sender in reversed(range(process.n)):
                    nursery.start(hear(sender))
                await nursery.first(process.n)
        process.decide("v0")


class Chatty(Protocol):
    """It decides at once, and then its messages circle for ever."""

    name, messages = "chatty", (Ball,)
    needs_memories, goes_on = False, True

    async def propose(self, value):
        self.process.decide("v0")
        for _ in range(10**9):
            self.process.send((self.process.id + 1) % self.process.n, Ball(0))
            await self.process.receive(Ball)


@pytest.fixture(autouse=True)
def unrepeated(monkeypatch, request):
    """Spare most tests the worker process that repeats a run."""
    if "repeated" not in request.node.name:
        monkeypatch.setattr(experiment, "check_repeatable", lambda *arguments, **options: None)


@pytest.fixture
def short_beginning(monkeypatch):
    monkeypatch.setattr(tracing, "BEGINNING_EVENTS", 64)


def lines_run(planned):
    """Run an experiment, and return how many lines of Python that took."""
    count, earlier = 0, sys.gettrace()

    def trace(frame, event, argument):
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        planned.run()
    finally:
        sys.settrace(earlier)
    return count


def peak_bytes(planned):
    tracemalloc.start()
    try:
        with patch.object(budget, "MEASURE_INTERVAL_S", 1000):  # reading files would add noise
            planned.run()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def on_ring(protocol, n, faults=()):
    return Experiment(protocol, scaling=ScalingConfig(topology=make_topology("ring", processes=n)), faults=faults)


def halves(n):
    return Partition((tuple(f"p{id}" for id in range(n // 2)), tuple(f"p{id}" for id in range(n // 2, n))), 2, 9)


SYSTEMS = {
    "watches": lambda n: on_ring(Neighbourly, n),
    "crashes at the start": lambda n: on_ring(Neighbourly, n, [CrashSet("random", 0.5)]),
    "crashes one by one": lambda n: on_ring(Neighbourly, n, [Crash(process=id, at=id) for id in range(1, n, 2)]),
    "pauses": lambda n: on_ring(Neighbourly, n, [Pause(id, id, id + 3) for id in range(1, n)]),
    "one long pause": lambda n: on_ring(Neighbourly, n, [Pause(id, 1, 9) for id in range(n - 1)]),
    "restarts": lambda n: on_ring(Neighbourly, n, [Restart(id, 2) for id in range(n)]),
    "memories": lambda n: on_ring(Neighbourly, n, [Crash(memory=id, at=After("write", 2)) for id in range(n)]),
    "a partition": lambda n: on_ring(Neighbourly, n, [halves(n)]),
    "blocked": lambda n: Experiment(Starved, scaling=ScalingConfig(n)),
    "by sender": lambda n: Experiment(RollCall, scaling=ScalingConfig(n)),
    "a task for each sender": lambda n: Experiment(Gather, scaling=ScalingConfig(n)),
    "goes on": lambda n: Experiment(Chatty, scaling=ScalingConfig(n), run=RunConfig(max_events=2 * n)),
    "mm-paxos-linear": lambda n: on_ring("mm-paxos-linear", n, [Crash(process=0, at=3)]),
}


@pytest.mark.parametrize("system", SYSTEMS)
def test_four_times_the_processes_take_four_times_the_work(system):
    SYSTEMS[system](8).run()  # imports and caches
    assert lines_run(SYSTEMS[system](320)) < 4.4 * lines_run(SYSTEMS[system](80))


def test_a_partition_that_is_ahead_is_not_visited_again_and_again(short_beginning, monkeypatch):
    hashes = []
    monkeypatch.setattr(Partition, "__hash__", lambda cut: hashes.append(cut) or 0)  # this visits all its parties
    assert Experiment(PingPong, faults=[Partition((("p0",), ("p1",)), 10**6, 10**7)]).run().never_struck
    assert len(hashes) < 5


class Releasing(PingPong):
    async def propose(self, value):
        self.process.release(0)
        await super().propose(value)


def test_a_released_memory_does_not_hide_a_later_fault(short_beginning):
    assert not Experiment(Releasing, scaling=ScalingConfig(2, 1), faults=[Pause(0, 200, 210)]).run().never_struck


def test_a_sparse_graph_takes_memory_in_proportion_to_its_edges():
    on_ring(Neighbourly, 8).run()
    assert peak_bytes(on_ring(Neighbourly, 800)) < 4.6 * peak_bytes(on_ring(Neighbourly, 200))


def test_the_last_of_100_000_processes_has_its_own_key():
    last, first = (identity(id, 100_000).signatures(0) for id in (99_999, 99_999 - 2**16))
    assert first.valid("role", signed := last.sign("role", 1))
    assert not first.valid("role", type(signed)(99_999 - 2**16, "role", 1, signed.signature))
    assert not identity(0, 3).signatures(0).valid("role", signed)


@pytest.mark.parametrize("protocol", [PingPong, MutablePingPong])
@pytest.mark.parametrize("faults", [[], [Pause(0, 10**6, 10**7)]], ids=["no faults", "a late fault"])
def test_memory_does_not_grow_with_the_length_of_a_run(protocol, faults, short_beginning, monkeypatch):
    monkeypatch.setattr("rayrdma.model.boundary.MIN_PRUNED_BYTES", 2**12)
    monkeypatch.setattr("rayrdma.model.boundary.RECENT_BYTES", 2**8)
    peaks = []
    for hits in 10, 300, 2000:
        monkeypatch.setattr(PingPong, "hits", hits)
        peaks.append(peak_bytes(Experiment(protocol, faults=faults)))
    assert peaks[2] < peaks[1] + 50_000  # the trace alone would take 400,000 more


def test_a_message_takes_few_calls(short_beginning, monkeypatch):
    """The speed against other simulators rests on this number."""

    def calls(hits):
        monkeypatch.setattr(PingPong, "hits", hits)
        events = []
        sys.setprofile(lambda frame, event, argument: events.append(event))
        try:
            Experiment(PingPong).run()
        finally:
            sys.setprofile(None)
        return events.count("call")

    calls(100)
    assert (calls(600) - calls(100)) / 1000 < 21


def test_a_long_run_gives_the_same_result_whoever_reads_it(tmp_path, monkeypatch):
    faults = [Pause(0, 200, 210), Pause(1, 5000, 5010), Crash(process=1, at=6000)]

    def run(**options):
        result = json.loads(Experiment(PingPong, faults=faults, run=RunConfig(**options)).run().json())
        return {**result, "folder": None, "diagram": None}

    whole = run(storage=tmp_path / "whole")
    assert len(whole["never_struck"]) == 2
    monkeypatch.setattr(tracing, "BEGINNING_EVENTS", 64)
    assert run() == run(storage=tmp_path / "streamed") == whole
    for file in "trace.jsonl", "replay.json":
        one, other = ((tmp_path / name / "ping-pong/latest" / file).read_bytes() for name in ("whole", "streamed"))
        assert one == other


def last_ball_is_odd(observation):
    last = [event for event in observation.trace if isinstance(event, Sent)][-1].message.number
    return Violation("last ball", f"it was {last}")


class CheckedPingPong(PingPong):
    checks = (last_ball_is_odd,)


def test_a_check_of_ones_own_covers_the_whole_run(short_beginning):
    assert Experiment(CheckedPingPong).run().reason.endswith("it was 299")


def test_the_simulator_checks_itself_on_the_beginning_of_a_long_run(short_beginning, monkeypatch):
    delivery = Kernel._delivery

    def misattributed(kernel, sent):
        delivery(kernel, (sent[1], *sent[1:]))

    monkeypatch.setattr(Kernel, "_delivery", misattributed)
    assert Experiment(PingPong).run().reason.startswith("links")


class Erratic(PingPong):
    hits = tracing.BEGINNING_EVENTS

    async def propose(self, value):
        self.process.note("address", id(self))
        await super().propose(value)


def test_the_beginning_of_a_long_run_is_repeated():
    with pytest.raises(ProtocolError, match="not deterministic"):
        Experiment(Erratic).run()


@pytest.mark.parametrize("trace", [False, True])
def test_a_long_trace_is_written_only_on_request(trace, tmp_path, short_beginning, monkeypatch):
    monkeypatch.setattr(trace_file, "MAX_UNREQUESTED_BYTES", 100_000)
    result = Experiment(PingPong, run=RunConfig(storage=tmp_path, trace=trace, rounds=2)).run()
    file = Path(result.folder, "trace.jsonl")
    assert len(file.read_bytes().splitlines()) == 2400 if trace else not file.exists()
    again = replay(Path(result.folder, "replay.json"), tmp_path / "again")
    assert len(Path(again.folder, "trace.jsonl").read_bytes().splitlines()) == 2400


@pytest.mark.parametrize("is_required", [False, True])
def test_the_text_of_a_finished_round_is_not_held_in_memory(is_required):
    writes = []
    text = trace_file.TraceFile(lambda part: writes.append((len(part), text.size)), is_required)
    text.finish_round([Sent(0, 0, 1, Ball(0))] * 100_000)
    assert sum(size for size, _ in writes) == text.size
    assert writes[0][1] < 2 * trace_file.WRITE_BYTES < text.size


@pytest.fixture
def node(monkeypatch):
    """A node with 1 GB, of which the run takes as many bytes as the test sets."""

    class Node:
        taken = staticmethod(lambda: 0)

    monkeypatch.setattr(budget, "MEASURE_INTERVAL_S", 0)
    monkeypatch.setattr(budget, "_resident_bytes", lambda: Node.taken())
    monkeypatch.setattr(budget, "_free_bytes", lambda: 10**9 - Node.taken())
    return Node


def counted(monkeypatch, method):
    """Return a list that gets an entry for each call of a kernel's method."""
    calls, original = [], getattr(Kernel, method)
    monkeypatch.setattr(Kernel, method, lambda *arguments: calls.append(original(*arguments)))
    return calls


def test_a_run_that_outgrows_its_memory_is_unknown_and_replays(node, tmp_path, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    node.taken = lambda: len(deliveries) * 10**7
    result = Experiment(PingPong, run=RunConfig(storage=tmp_path)).run()
    assert (result.verdict, result.cause, len(deliveries)) == ("unknown", "memory-limit", 76)
    assert "available memory" in result.reason
    node.taken = lambda: 0
    assert replay(Path(result.folder, "replay.json")).costs == result.costs


def test_a_diagram_that_does_not_fit_is_left_out(node, tmp_path, monkeypatch):
    monkeypatch.setattr(recording, "DIAGRAM_BYTES_PER_EVENT", 10**6)
    with pytest.warns(UserWarning, match="no memory left for a diagram of 1,200 events"):
        result = Experiment(PingPong, run=RunConfig(storage=tmp_path, trace=True)).run()
    assert (result.verdict, result.diagram) == ("done", None)
    assert {file.name for file in Path(result.folder).iterdir()} == {"result.json", "trace.jsonl", "replay.json"}


class Lingering(Chatty):
    """All decide at once, and the round continues because a timer is pending."""

    async def propose(self, value):
        with self.process.nursery() as nursery:
            nursery.start(super().propose(value))
            await self.process.sleep(1000)
            self.process.decide("v1")


def test_a_round_that_goes_on_has_no_verdict_once_it_outgrows_its_memory(node, tmp_path, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    node.taken = lambda: len(deliveries) * 10**7
    result = Experiment(Lingering, run=RunConfig(storage=tmp_path)).run()
    assert (result.verdict, result.cause) == ("unknown", "memory-limit")
    node.taken = lambda: 0
    again = replay(Path(result.folder, "replay.json"))
    assert (again.cause, again.reason) == (result.cause, result.reason)


def test_a_run_with_large_steps_is_stopped_before_it_exhausts_the_memory(node, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    node.taken = lambda: len(deliveries) * 4 * 10**7
    assert (Experiment(PingPong).run().cause, len(deliveries)) == ("memory-limit", 19)


def test_a_run_that_cannot_start_is_refused_early_with_a_size_that_fits(node, monkeypatch):
    starts = counted(monkeypatch, "_start")
    node.taken = lambda: len(starts) * 10**7
    with pytest.raises(NotEnoughMemory, match=r"starting 1,000 processes would take about 9.3 GiB.*--processes 18\)"):
        Experiment(Starved, scaling=ScalingConfig(1000)).run()
    assert len(starts) < 25
    assert next(simulate(Experiment(Starved, scaling=ScalingConfig(18)).scenario())).is_over


@pytest.mark.parametrize("servers", [1, 5])
def test_a_few_large_servers_do_not_get_their_many_clients_refused(servers, node, monkeypatch):
    starts = counted(monkeypatch, "_start")
    node.taken = lambda: min(len(starts), servers) * 5 * 10**8 // servers
    assert Experiment(Starved, scaling=ScalingConfig(1000)).run().verdict == "blocked"


def test_what_a_run_takes_between_two_loops_is_not_taken_for_the_cost_of_one_process(node, monkeypatch):
    looks = []
    monkeypatch.setattr(SimulatedOmega, "begin", lambda omega: looks.append(omega))
    node.taken = lambda: len(looks) * 8 * 10**8
    with pytest.raises(NotEnoughMemory, match=r"1,000 processes would take about 762.9 MiB.*--processes 230\)"):
        Experiment(Starved, scaling=ScalingConfig(1000)).run()


def test_large_steps_after_small_ones_cannot_exhaust_the_last_of_the_memory(node, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    node.taken = lambda: min(len(deliveries), 1) * 6 * 10**8 + max(0, len(deliveries) - 96) * 4 * 10**7
    assert (Experiment(PingPong).run().cause, len(deliveries)) == ("memory-limit", 100)


def test_a_run_is_refused_if_not_even_its_plan_fits(node):
    node.taken = lambda: 95 * 10**7
    with pytest.raises(NotEnoughMemory, match=r"planning a run of 100,000 processes.*--processes 720\)"):
        Experiment(Starved, scaling=ScalingConfig(100_000)).scenario()


class Books(Starved):
    needs_memories = True

    @classmethod
    def regions(cls, n):
        return [Region(f"r{id}", 1, exclusive_writer(id, n)) for id in range(n)]


def test_permissions_that_cannot_fit_are_refused_before_they_exist(node):
    with pytest.raises(NotEnoughMemory, match=r"permissions of 3,000 processes.*--processes 210\)"):
        Experiment(Books, scaling=ScalingConfig(3000)).scenario()
    assert Experiment("disk-paxos", scaling=ScalingConfig(10_000)).scenario().n == 10_000


class Racks(Books):
    @classmethod
    def regions(cls, n):
        racks = (range(id - id % 250, min(n, id - id % 250 + 250)) for id in range(n))
        return [Region(f"r{id}", 1, Permission(readwrite=rack)) for id, rack in enumerate(racks)]


def test_permissions_that_name_a_rack_are_not_taken_for_quadratic(node):
    assert Experiment(Racks, scaling=ScalingConfig(4000)).scenario().n == 4000
    with pytest.raises(NotEnoughMemory, match=r"permissions of 50,000 processes would take about 953"):
        Experiment(Racks, scaling=ScalingConfig(50_000)).scenario()


def test_a_complete_graph_that_cannot_fit_is_refused_before_it_exists(node):
    node.taken = lambda: 9 * 10**8
    with pytest.raises(NotEnoughMemory, match=r"complete graph of 5,000 processes.*--processes 68\)"):
        Experiment(Neighbourly, scaling=ScalingConfig(5000)).scenario()


def test_a_graph_takes_one_pointer_for_each_neighbour():
    tracemalloc.start()
    try:
        complete(400)
        assert tracemalloc.get_traced_memory()[1] < 10 * 400**2
    finally:
        tracemalloc.stop()


def test_a_run_is_not_repeated_in_a_worker_without_the_memory_for_it(monkeypatch):
    monkeypatch.setattr(repetition, "_can_start_workers", lambda: True)
    monkeypatch.setattr(repetition, "_UNCOPYABLE", set())
    monkeypatch.setattr(capacity, "bytes_available", lambda: 50 * 2**20)
    result = Experiment(PingPong).run()
    assert (result.verdict, result.cause) == ("unknown", "memory-limit")
    assert "a second Python process" in result.reason


def test_a_run_that_outgrows_its_memory_is_still_repeated(node, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    node.taken = lambda: 10**9 * (12_000 < len(deliveries) < 12_020)
    with pytest.raises(ProtocolError, match="not deterministic"):
        Experiment(Erratic).run()


def test_a_run_that_cannot_be_repeated_has_no_verdict(node, monkeypatch):
    deliveries = counted(monkeypatch, "_delivery")
    monkeypatch.setattr(repetition, "_can_start_workers", lambda: False)
    node.taken = lambda: 10**9 * (len(deliveries) > 2 * PingPong.hits)
    result = Experiment(PingPong).run()
    assert (result.verdict, result.cause) == ("unknown", "memory-limit")
    assert result.reason.startswith("the test of determinism could not repeat the run")
