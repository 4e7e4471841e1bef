"""``ray.kill`` ends an actor and frees its name, and never deletes stored data."""

import pytest
import ray
from ray.exceptions import RayActorError

import rayrdma
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.testing import SimulatedCluster


@rayrdma.replicated
class Tally:
    total = 0

    def add(self):
        self.total += 1
        return self.total


@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_actor_without_storage_ends_and_frees_its_name(pool):
    with SimulatedCluster(storage=False):
        tally = Tally.options(name="tally", pool=pool).remote()
        tally.add()
        ray.kill(tally, no_restart=False)
        assert tally.add() == 2
        ray.kill(tally)
        with pytest.raises(RayActorError):
            tally.add()
        successor = Tally.options(name="tally", pool=pool).remote()
        ray.kill(tally)
        assert successor.add() == 1


@pytest.mark.sampled
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("flush_seconds", [0, 60])
def test_a_stored_actor_is_restored_by_its_next_use(nodes, flush_seconds):
    with SimulatedCluster(nodes=nodes) as cluster:
        first = Tally.options(name="tally", flush_seconds=flush_seconds).remote()
        for total in 1, 2, 3:
            assert rayrdma.get_actor("tally").add() == total
            ray.kill(first)  # also if another handle has restored the actor
            cluster.advance(1)
            assert not cluster._world.ray.actor_processes()


def test_an_actor_whose_calls_cannot_be_stored_keeps_running():
    with SimulatedCluster() as cluster:
        tally = Tally.options(name="tally", flush_seconds=60).remote()
        tally.add()
        cluster._world.disk.full = True
        with pytest.raises(rayrdma.EnvironmentProblem, match=r"^'tally' was not killed"):
            ray.kill(tally)
        assert tally.add() == 2


def test_an_actor_that_is_stored_in_a_pool_is_refused():
    with SimulatedCluster():
        tally = Tally.options(name="tally", pool="pool").remote()
        with pytest.raises(rayrdma.UsageError, match=r"delete it with stop\(delete=True\) or rayrdma stop --delete$"):
            ray.kill(tally)
        assert tally.add() == 1


def test_each_restart_ends_the_present_leader():
    with SimulatedCluster(storage=False) as cluster:
        tally = Tally.remote()
        for count in 1, 2:
            cluster.advance(3)
            leader = tally.status().leader.pid
            ray.kill(tally, no_restart=False)
            cluster.advance(1)
            assert (tally.add(), tally.status().leader.pid != leader) == (count, True)


@pytest.mark.parametrize("kind", ["stand-alone", "pooled", "primitive", "group", "pool"])
def test_only_a_stop_that_says_so_deletes_stored_data(world, kind):
    rayrdma.init(world.disk.path)
    stored = {
        "stand-alone": lambda: Tally.options(name="it").remote(),
        "pooled": lambda: Tally.options(name="it", pool="pool").remote(),
        "primitive": lambda: rayrdma.Counter("it"),
        "group": lambda: rayrdma.Group("it"),
        "pool": lambda: rayrdma.get_actor(Tally.options(name="it", pool="pool").remote().status().pool),
    }[kind]()
    with pytest.raises(rayrdma.UsageError, match=r"is stored; call stop\(delete=True\) to delete its data, or .* keep"):
        stored.stop()
    for options in {"delete": "no"}, {"delete": True, "keep_history": True}:
        with pytest.raises(rayrdma.UsageError, match="delete"):
            stored.stop(**options)
    rayrdma.get_actor("it")
    stored.stop(delete=True)
    with pytest.raises(ValueError, match="there is no replicated actor"):
        rayrdma.get_actor("it")


def test_the_other_ways_to_stop_keep_stored_data(world):
    tally = Tally.options(name="tally", storage_path=world.disk.path).remote()
    for count, stop in enumerate([lambda: tally.stop(delete=False), tally.__ray_terminate__.remote], start=1):
        assert tally.add() == count
        stop()
        assert not running_actor_names()
    assert tally.add() == 3


def test_a_stored_pool_refuses_to_end_one_actor_and_keep_its_data(world):
    tally = Tally.options(name="tally", pool="pool", storage_path=world.disk.path).remote()
    for stop in lambda: tally.stop(delete=False), tally.__ray_terminate__.remote:
        with pytest.raises(rayrdma.UsageError, match="is stored in a pool"):
            stop()
    assert tally.add() == 1


DESTRUCTIVE_FLAGS = {
    "stop": lambda tally, flag: tally.stop(delete=flag),
    "stop_actor": lambda tally, flag: rayrdma.stop_actor("tally", delete=flag),
    "keep_history": lambda tally, flag: tally.stop(keep_history=flag),
    "take_over": lambda tally, flag: rayrdma.get_actor("tally", take_over=flag),
    "interrupt": lambda tally, flag: tally.upgrade(Tally, interrupt=flag),
    "let_finish": lambda tally, flag: tally.upgrade(Tally, let_finish=flag),
    "force": lambda tally, flag: rayrdma.cancel_call(tally, "id", force=flag),
}


def test_a_destructive_flag_must_be_a_bool(world):
    tally = Tally.options(name="tally", storage_path=world.disk.path).remote()
    for count, call in enumerate(DESTRUCTIVE_FLAGS.values(), start=1):
        with pytest.raises(rayrdma.UsageError, match="must be True or False, not 'false'"):
            call(tally, "false")
        assert tally.add() == count
