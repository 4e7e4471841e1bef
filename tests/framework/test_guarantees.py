"""The rules of docs/guides/guarantees.md, each in a failure that a user can meet."""

import asyncio
import random
import signal
import time

import pytest
import ray
from ray.exceptions import ActorDiedError, GetTimeoutError

import rayrdma
from rayrdma.framework.core.executor.auditor import Auditor
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.model.errors import EnvironmentProblem
from tests.framework.core.state_machine.test_rollback_results import Members
from tests.simulation.actors import simulated

pytestmark = pytest.mark.world


class Journal:
    def __init__(self):
        self.lines = []

    def add(self, line, seconds=0):
        time.sleep(seconds)
        self.lines.append(line)
        return len(self.lines)

    def fail(self):
        self.lines.append("half")
        raise KeyError

    def draw(self):
        self.lines.append(random.random())
        return self.lines[-1]

    def sign(self, copies):
        """Record the process id, and reveal it unless ``copies`` is 0."""
        self.lines.append(simulated.os.getpid())
        return [simulated.os.getpid()] * copies

    def stamp(self, copies):
        self.lines.append(simulated.time.perf_counter_ns())
        return self.lines[-1:] * copies

    @rayrdma.by_state
    def sign_by_state(self):
        return self.sign(1)

    def process(self):
        return [simulated.os.getpid()] * 1000

    def crash(self):
        self.lines.append("half")
        simulated.os.kill(simulated.os.getpid(), signal.SIGKILL)

    def keep_generator(self):
        self.lines.append(line for line in ())

    @rayrdma.read
    def get(self):
        return self.lines


class WaitingJournal(Journal):
    async def sign_later(self):
        await asyncio.sleep(0.01)
        return self.sign(1)

    async def add_later(self):
        await asyncio.sleep(2)
        return self.add("late")


def start(world, cls=Journal, is_stored=False, **options):
    """Return a new actor, and a function that kills its first leader without letting any time pass."""
    if is_stored:
        rayrdma.init(storage_path=str(world.disk.path))
    journal = rayrdma.replicated(**options)(cls).options(name="journal").remote()
    while not journal.status().whole:
        time.sleep(0.2)
    leader = world.kernel.processes[journal.status().leader.pid]
    return journal, lambda: world.kernel.kill(leader)


def restart_cluster(world):
    world.lose_power()
    time.sleep(5)
    world.start_cluster()


@pytest.fixture
def unsampled(world):
    """No call gets a trial or a digest, like most calls of a busy or large actor."""
    world.linker.patch(Auditor, "_digest_after", lambda *args: 0)
    world.linker.patch(Auditor, "_audit_digest", lambda *args: None)
    for executor in Executor.__subclasses__():
        world.linker.patch(executor, "savepoint", lambda *args: None)


def test_calls_in_flight_execute_once_and_in_order(world):
    journal, kill_leader = start(world)
    calls = [journal.add.remote(number, 0.01) for number in range(20)]
    time.sleep(0.05)
    kill_leader()
    assert ray.get(calls) == [*range(1, 21)]
    assert journal.get() == [*range(20)]


def test_the_log_outlives_all_processes(world):
    journal, _ = start(world)
    journal.add("a")
    for replica in journal.status().replicas.values():
        world.kernel.kill(world.kernel.processes[replica.pid])
    assert journal.get() == ["a"]


@pytest.mark.world(nodes=3)
def test_one_of_three_nodes_may_be_lost(world):
    journal, _ = start(world)
    journal.add("a")
    world.lose_node(world.kernel.nodes[2])
    assert journal.add("b") == 2


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("is_stored", [False, True])
def test_only_a_stored_actor_survives_the_loss_of_two_nodes(world, is_stored):
    journal, _ = start(world, is_stored=is_stored)
    journal.add("a")
    for node in world.kernel.nodes[1:]:
        world.lose_node(node)
    if is_stored:
        assert journal.get() == ["a"]
    else:
        with pytest.raises((EnvironmentProblem, ActorDiedError)):
            journal.get()


def test_a_power_loss_keeps_a_random_value(world):
    journal, _ = start(world, is_stored=True)
    drawn = journal.draw()
    restart_cluster(world)
    assert journal.get() == [drawn]


def test_a_write_in_flight_at_a_power_loss_has_an_unknown_outcome(world):
    journal, _ = start(world, is_stored=True)
    call = journal.add.remote("a", 1)
    time.sleep(0.1)
    restart_cluster(world)
    with pytest.raises(ActorDiedError):
        ray.get(call)


def test_a_call_that_timed_out_is_not_overtaken(world):
    journal, _ = start(world)
    with pytest.raises(GetTimeoutError):
        journal.add.options(timeout=0.1)("slow", 1)
    journal.add("next")
    assert journal.get() == ["slow", "next"]


@pytest.mark.parametrize(("atomic", "lines"), [(False, ["half"]), (True, [])])
def test_only_an_atomic_actor_rolls_an_exception_back(world, atomic, lines):
    journal, kill_leader = start(world, atomic=atomic)
    with pytest.raises(KeyError):
        journal.fail()
    kill_leader()
    assert journal.get() == lines


@pytest.mark.parametrize("method", ["crash", "keep_generator"])
def test_a_refused_call_changes_nothing(world, method):
    journal, _ = start(world)
    with pytest.raises(rayrdma.UsageError):
        getattr(journal, method)()
    assert journal.get() == []


def test_a_waiting_coroutine_survives_a_failover(world):
    journal, kill_leader = start(world, WaitingJournal)
    call = journal.add_later.remote()
    time.sleep(1)
    kill_leader()
    assert ray.get(call) == 1


@pytest.mark.parametrize("protection", ["by_state", "verify", "repair"])
def test_a_value_of_the_leaders_process_survives_it(world, protection):
    journal, kill_leader = start(world, verify=protection == "verify")
    signed = journal.sign_by_state() if protection == "by_state" else journal.sign(1)
    if protection == "repair":
        time.sleep(5)
    kill_leader()
    assert journal.get() == signed


def test_a_different_result_is_harmless_if_a_digest_matches(world):
    journal, kill_leader = start(world)
    journal.process()
    kill_leader()
    assert journal.add("a") == 1


@pytest.mark.usefixtures("unsampled")
@pytest.mark.parametrize("copies", [1, 1000])
@pytest.mark.parametrize("pool", [None, "pool"])
class TestARevealedDifferenceIsLoud:
    @pytest.mark.sampled
    def test_after_a_failover(self, world, pool, copies):
        journal, kill_leader = start(world, pool=pool)
        journal.sign(copies)
        kill_leader()
        with pytest.raises(rayrdma.StateDiverged, match=r"Journal\.sign"):
            journal.get()
        rayrdma.accept_state(journal)
        assert journal.add("a") == 2

    @pytest.mark.sampled
    def test_after_a_restore(self, world, pool, copies):
        journal, _ = start(world, is_stored=True, pool=pool)
        journal.stamp(copies)
        restart_cluster(world)
        with pytest.raises(EnvironmentProblem, match=r"replaying Journal\.stamp"):
            journal.get()

    @pytest.mark.sampled
    def test_after_a_rollback(self, world, pool, copies):
        world.linker.patch(Auditor, "receive_report", lambda *args: [])  # no repair comes first
        journal, _ = start(world, atomic=True, pool=pool)
        journal.stamp(copies)
        with pytest.raises(rayrdma.StateDiverged, match=r"Journal\.stamp"):
            journal.fail()


@pytest.mark.usefixtures("unsampled")
def test_the_result_of_a_suspended_call_reveals_a_difference_too(world):
    journal, kill_leader = start(world, WaitingJournal)
    journal.sign_later()
    kill_leader()
    with pytest.raises(rayrdma.StateDiverged, match="finishes a call that returns"):
        journal.get()


@pytest.mark.usefixtures("unsampled")
def test_a_difference_that_only_a_read_has_returned_is_reported(world):
    journal, kill_leader = start(world)
    journal.sign(0)
    journal.get()
    kill_leader()
    with pytest.raises(rayrdma.StateDiverged, match=r"two replays of Journal\.sign"):
        journal.get()


class LargeMembers(Members):
    def refill(self, padding):
        self.__init__()
        self.padding = bytes(padding)

    def listed(self):
        return list(self.ids)


@pytest.mark.slow
@pytest.mark.parametrize("padding", [100_000, 2_000_000])
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_rollback_after_a_listed_set_costs_only_a_pause(world, pool, padding):
    members, _ = start(world, LargeMembers, atomic=True, pool=pool)
    for rounds in range(8):
        members.refill(padding)
        time.sleep(1)
        for _ in range(10 * rounds):
            assert len(members.listed()) == 200
        with pytest.raises(KeyError):
            members.fail()


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_refused_call_renews_the_ttl(world, pool):
    journal = rayrdma.replicated(Journal).options(ttl=3, pool=pool).remote()
    for _ in range(8):
        with pytest.raises(rayrdma.UsageError):
            journal.keep_generator()
        time.sleep(1)
    assert journal.get() == []
    time.sleep(30)
    with pytest.raises(ActorDiedError):
        journal.get()
