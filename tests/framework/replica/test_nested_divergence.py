"""A pool's leader that finds its divergence in a nested call steps down, and the caller gets its successor's result."""

import pytest

import rayrdma
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.pools.pool_machine import START_MOVE
from rayrdma.framework.replica import incarnation
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.world


class Notes:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return self.items

    def add_whether_in(self, pid):
        return self.add(incarnation.os.getpid() == pid)  # only the framework's modules see simulated process ids

    def add_to(self, other, item):
        return other.add(item)

    @rayrdma.read
    def get(self):
        return self.items

    @rayrdma.read
    def get_from(self, other):
        return other.get()


@pytest.fixture(params=range(3))
def cluster(request):
    # With storage, a response may be held back until the leader has restarted, which would hide a wrong one.
    with SimulatedCluster(seed=request.param, storage=False) as cluster:
        yield cluster


def create(pool, name):
    return rayrdma.replicated(pool=pool)(Notes).options(name=name).remote()


def fail_over_to_a_diverged_replica(cluster, notes):
    """Add False to the notes in a call that only the next leader cannot reproduce, and kill the leader."""
    cluster.advance(3)
    leader, successor, _ = sorted(notes.status().replicas.values(), key=lambda replica: replica.process)
    assert leader.leads
    assert notes.add_whether_in(successor.pid) == [False]
    # `kill_leader` first requests the status, which can give the leader time to repair its successor.
    kernel = cluster._world.kernel
    kernel.kill(kernel.processes[leader.pid])


def has_stepped_down(caplog):
    return any("restarted to let another one repair it" in message for message in caplog.messages)


@pytest.mark.sampled
def test_a_leader_that_finds_its_divergence_in_a_nested_call_steps_down(cluster, caplog):
    outer, inner = create("pool", "outer"), create("pool", "inner")
    fail_over_to_a_diverged_replica(cluster, inner)
    assert outer.add_to(inner, 1) == [False, 1]
    cluster.advance(3)
    assert (inner.get(), has_stepped_down(caplog)) == ([False, 1], True)


@pytest.mark.sampled
def test_a_leader_that_finds_its_divergence_in_a_nested_read_steps_down(cluster, caplog):
    outer, inner = create("pool", "outer"), create("pool", "inner")
    fail_over_to_a_diverged_replica(cluster, inner)
    assert outer.get_from(inner) == [False]
    cluster.advance(3)
    assert (inner.get(), has_stepped_down(caplog)) == ([False], True)


@pytest.mark.slow
def test_accepting_the_state_lets_a_diverged_actor_leave_its_pool():
    with SimulatedCluster(seed=0) as cluster:
        notes, kernel = create("pool", "notes"), cluster._world.kernel
        cluster.advance(3)
        replicas = [kernel.processes[replica.pid] for replica in notes.status().replicas.values()]
        leader = kernel.processes[notes.status().leader.pid]
        for follower in {*replicas} - {leader}:
            kernel.pause(follower)
        assert notes.add_whether_in(leader.pid)[-1]
        with pytest.raises(NotHere):
            notes._info.pool.call(START_MOVE, notes._origin, "a test moves it")
        for replica in replicas:
            kernel.kill(replica)
        cluster.advance(10)
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"the move has failed .*rayrdma.accept_state"):
            notes.add(1)
        cluster.advance(10)
        rayrdma.accept_state(notes)
        cluster.advance(60)  # the longest pause between two attempts to move
        assert (notes.add(1), notes.status().pool) == ([False, 1], "")
