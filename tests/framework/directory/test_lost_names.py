"""The name of an actor without storage that was lost by accident is refused until somebody stops it."""

import time

import pytest

import rayrdma
from rayrdma.framework.directory.killing import end_actor
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally

pytestmark = pytest.mark.world(nodes=2)
LOST = r"^'hits' was lost with its node [^\n]* `rayrdma stop hits` or rayrdma.stop_actor\('hits'\)$"
KINDS = {
    "stand-alone": lambda: Tally.options(name="hits", get_if_exists=True).remote(),
    "primitive": lambda: rayrdma.Counter("hits"),
    "with a ttl": lambda: Tally.options(name="hits", pool="sessions", ttl=3600, get_if_exists=True).remote(),
    "group": lambda: rayrdma.Group("hits"),
}


def create(kind):
    return KINDS[kind]()


def lose(world, kind):
    node = world.kernel.nodes[1]
    actor = in_client(world, create, kind, node=node).result()
    world.lose_node(node)
    time.sleep(60)
    return actor


@pytest.mark.parametrize("by_name", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_a_lost_actor_is_not_replaced_until_it_is_stopped(world, kind, by_name):
    actor = lose(world, kind)
    assert rayrdma.Counter("other").add() == 1  # another pool now has the name of the lost one
    for each in KINDS:
        with pytest.raises(rayrdma.EnvironmentProblem, match=LOST):
            create(each)
    if by_name:
        rayrdma.stop_actor("hits")
    else:
        actor.stop()
    create(kind)


def create_two():
    return [Tally.options(name=name, pool="sessions", ttl=ttl).remote() for name, ttl in [("idle", 5), ("hits", 3600)]]


def test_an_actor_that_had_expired_was_not_lost_with_its_pool(world):
    in_client(world, create_two, node=world.kernel.nodes[1]).result()
    time.sleep(30)
    world.lose_node(world.kernel.nodes[1])
    time.sleep(60)
    with pytest.raises(rayrdma.EnvironmentProblem, match=LOST):
        create_two()
    assert rayrdma.get_actor("idle").add() == 1


def test_the_next_cluster_accepts_the_name(world):
    lose(world, "primitive")
    restart_cluster(world)
    assert create("primitive").add() == 1


@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("end", ["stop", "kill", "ttl", "pool"])
def test_a_deliberate_end_frees_the_name(world, pool, end):
    named = Tally.options(name="hits", pool=pool, ttl=5 if end == "ttl" else None)
    tally = named.remote()
    if end == "pool":
        rayrdma.stop_actor(tally.status().pool or "hits")
    elif end == "kill":
        end_actor(tally._info)
    elif end == "stop":
        tally.stop()
    time.sleep(60)
    assert named.remote().add() == 1
