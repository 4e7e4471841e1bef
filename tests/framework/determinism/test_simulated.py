"""The patches compose with a simulation's virtual clock."""

import asyncio
import pickle
import random
import time
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from time import sleep
from time import time as imported_time
from uuid import UUID, uuid4

import pytest
import ray

import rayrdma
from rayrdma.framework.core.coroutines.protocol import StateNotCopyable
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.state_machine import context
from rayrdma.framework.replica import clock as replica_clock
from rayrdma.testing import SimulatedCluster
from tests.framework.determinism.machines import START_NS, moment, run


@pytest.mark.slow
def test_a_command_reads_log_time_and_sleeps_in_virtual_time():
    def body():
        sleep(600)
        time.sleep(600)
        return time.time_ns(), round(imported_time())

    for _ in range(2):
        with SimulatedCluster() as cluster:
            assert run(body) == (START_NS + 1200 * 10**9, START_NS // 10**9 + 1200)
            assert cluster.now == pytest.approx(1200, abs=1)
            assert run(lambda: time.time(), moment(key=b"")) == pytest.approx(time.time(), abs=1)


def test_both_clocks_are_pickled_by_name_and_nothing_leaks():
    before = digest(time.time), pickle.dumps(time.time)
    with SimulatedCluster():
        for function in (time.time, imported_time):
            assert pickle.loads(pickle.dumps(function)) is function
            assert digest(function) == before[0]
    assert time.time is imported_time
    assert (digest(time.time), pickle.dumps(time.time)) == before


@dataclass
class Ticket:
    number: UUID = field(default_factory=uuid4)
    issued: datetime = field(default_factory=datetime.now)


@rayrdma.replicated
class Desk:
    def __init__(self):
        self.tickets, self.opened = [], time.monotonic()
        random.seed(42)

    def issue(self):
        print("issued")
        self.tickets.append(Ticket())
        return self.tickets[-1].number, random.random()

    def issue_with(self, other):
        return self.issue()[0], other.issue()[0]

    def wait(self, seconds):
        deadline = imported_time() + seconds
        while imported_time() < deadline:
            sleep(0.1)

    @rayrdma.read
    def numbers(self):
        return [ticket.number for ticket in self.tickets]

    @rayrdma.read
    def uptime(self):
        return time.monotonic() - self.opened


def issue_across_failures(seed, pool):
    with SimulatedCluster(seed) as cluster:
        desk, issued = Desk.options(name="desk", pool=pool).remote(), []
        for disturb in (partial(cluster.kill_leader, desk), cluster.restart, partial(desk.wait, 0.3)):
            issued += desk.issue(), desk.issue()
            disturb()
        assert desk.numbers() == [number for number, _ in issued]
        cluster.advance(60)
        assert 60 < desk.uptime() < cluster.now + 1
    return issued


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "desks"])
def test_ids_and_a_seeded_sequence_survive_failures_and_replay_under_a_seed(pool, capsys, caplog):
    issued, plain = issue_across_failures(1, pool), random.Random(42)
    assert capsys.readouterr().out == "issued\n" * len(issued)
    assert [drawn for _, drawn in issued] == [plain.random() for _ in issued]
    assert len({number for number, _ in issued}) == len(issued)
    assert not [line for line in caplog.messages if "Desk" in line], "no method is replicated by state"
    assert issue_across_failures(1, pool) == issued != issue_across_failures(2, pool)


def test_the_calls_of_a_transaction_draw_different_ids():
    with SimulatedCluster() as cluster:
        first, second = (Desk.options(name=name, pool="desks").remote() for name in ("first", "second"))
        own, other = first.issue_with(second)
        cluster.kill_leader(first)
        assert [own] == first.numbers() != second.numbers() == [other]


@rayrdma.replicated
class Sampler:
    def __init__(self):
        self.samples = []

    def sample(self, seconds):
        import torch

        first = torch.rand(1).item()
        time.sleep(seconds)
        self.samples.append((first, torch.rand(1).item()))


@pytest.mark.slow
def test_methods_that_sleep_at_the_same_time_keep_their_own_torch_generators():
    torch = pytest.importorskip("torch", reason="drawing from PyTorch's generator needs PyTorch")
    own_state = torch.get_rng_state()
    with SimulatedCluster():
        samplers = [Sampler.remote(), Sampler.remote()]
        for _ in range(3):
            ray.get([sampler.sample.remote(seconds) for sampler, seconds in zip(samplers, (0.05, 0.08), strict=True)])
            ray.get([sampler.sample.remote(seconds) for sampler, seconds in zip(samplers, (0.08, 0.05), strict=True)])
        time.sleep(10)  # the followers replay the calls
        assert [sampler.status().nondeterministic for sampler in samplers] == [{}, {}]
    assert torch.equal(torch.get_rng_state(), own_state)


@rayrdma.replicated
class Stopwatch:
    def __init__(self):
        self.durations = []

    def time_a_computation(self):
        started = time.time()
        replica_clock.time.sleep(0.005)  # the framework's own sleep takes time in a replay too, as a computation does
        self.durations.append(time.time() - started)
        return self.durations

    async def change_and_wait(self):
        self.durations.append(0)
        count = len(self.durations)
        await asyncio.sleep(60)
        return count

    def open_a_file(self):
        with open("/dev/zero", "rb"):
            self.durations.append(None)

    @rayrdma.read
    def all(self):
        return self.durations


@pytest.mark.usefixtures("without_frames")
def test_the_rollback_of_a_call_with_an_effect_keeps_the_clock_readings_of_earlier_calls():
    with SimulatedCluster():
        stopwatch = Stopwatch.remote()
        waiting = stopwatch.change_and_wait.remote()  # a rollback now has to replay the later calls
        durations = stopwatch.time_a_computation()
        with pytest.raises(StateNotCopyable, match="was rolled back"):
            stopwatch.open_a_file()
        assert stopwatch.all() == durations
        assert ray.get(waiting) == 1


@rayrdma.replicated(atomic=True)
class LargeStopwatch:
    """Its state is too large to be replicated by state, so a rollback replays even a call with an effect."""

    def __init__(self):
        self.padding, self.durations = bytes(1_200_000), []

    def time_a_file(self):
        with open("/dev/zero", "rb"):
            started = time.time()
            replica_clock.time.sleep(0.005)
            self.durations.append(time.time() - started)

    def fail(self):
        self.durations.append(None)
        raise KeyError

    @rayrdma.read
    def all(self):
        return self.durations


@pytest.mark.slow
def test_a_rollback_keeps_the_clock_readings_of_an_earlier_call_with_an_effect():
    def fail():
        with pytest.raises(KeyError):
            stopwatch.fail()

    with SimulatedCluster():
        stopwatch = LargeStopwatch.remote()
        for _ in range(70):  # the first calls of a method are checked against a new copy, which needs no replay
            fail()
        for _ in range(5):
            stopwatch.time_a_file()
        durations = stopwatch.all()
        fail()
        assert stopwatch.all() == durations


@rayrdma.replicated
class Vault:
    def key_of_the_batch(self):
        return context.current_context().moment.key


def test_each_batch_has_a_key_of_its_own():
    with SimulatedCluster():
        vault = Vault.remote()
        assert len({vault.key_of_the_batch() for _ in range(5)}) == 5
