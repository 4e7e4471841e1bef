"""The actors that a stored actor's constructor creates are stored with it."""

import pytest
from ray.exceptions import ActorDiedError

import rayrdma
from tests.simulated import restart_cluster
from tests.tally import Tally


@rayrdma.replicated
class Parent:
    def __init__(self, create):
        self.child = create()

    async def add(self):
        return await self.child.add.remote()

    def handle(self):
        return self.child


CHILDREN = {
    "unnamed": lambda: Tally.remote(),
    "named": lambda: Tally.options(name="child").remote(),
    "pooled": lambda: Tally.options(pool="children").remote(),
    "grandchild": lambda: Parent.remote(lambda: Tally.remote()),
}


@pytest.mark.parametrize("child", CHILDREN)
def test_a_child_keeps_its_state_in_a_restart(world, child):
    assert Parent.options(name="parent", storage_path=world.disk.path).remote(CHILDREN[child]).add() == 1
    restart_cluster(world)
    assert rayrdma.get_actor("parent", storage_path=world.disk.path).add() == 2


def test_a_primitive_keeps_its_state_in_a_restart(world):
    rayrdma.init(world.disk.path)
    assert Parent.options(name="parent").remote(rayrdma.Counter).handle().add() == 1
    restart_cluster(world)
    assert rayrdma.get_actor("parent", storage_path=world.disk.path).handle().add() == 2


def test_other_unnamed_actors_are_not_stored(world):
    rayrdma.init(world.disk.path)
    opted_out = Parent.options(name="parent").remote(lambda: Tally.options(storage_path="").remote())
    for actor in opted_out.handle(), Parent.remote(CHILDREN["unnamed"]).handle(), Tally.remote():
        assert not actor.status().storage


@pytest.mark.parametrize("options", [{}, {"name": "other"}, {"pool": "others"}], ids=str)
def test_the_kept_handle_of_an_actor_without_storage_raises_after_a_restart(world, options):
    other = Tally.options(**options).remote()
    parent = Parent.options(name="parent", storage_path=world.disk.path).remote(lambda: other)
    table = rayrdma.Dict("table", storage_path=world.disk.path)
    table["other"] = other
    restart_cluster(world)
    Tally.options(**options).remote()
    with pytest.raises(ActorDiedError, match=r"in place of '(other|Tally-\w+)', which had no storage"):
        parent.add()
    for kept in parent.handle(), table["other"]:
        with pytest.raises(ActorDiedError, match="create it again" if "name" in options else "had no storage"):
            kept.add()
