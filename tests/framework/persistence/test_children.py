"""The actors that a stored actor's constructor creates are stored with it."""

import pytest
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.persistence import backups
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


def stored_names(world):
    return [name for name in backups.stored_actor_names(str(world.disk.path)) if not name.startswith("rayrdma.pool.")]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("pool", [None, "parents"])
@pytest.mark.parametrize("child", CHILDREN)
def test_unnamed_children_are_deleted_with_their_parent(world, child, pool, restarts):
    parent = Keeper.options(name="parent", pool=pool, storage_path=world.disk.path).remote(CHILDREN[child])
    if restarts:
        restart_cluster(world)
    parent.stop(delete=True)
    assert stored_names(world) == ["child"] * (child == "named")


@pytest.mark.parametrize("pool", [None, "parents"])
@pytest.mark.parametrize("child", CHILDREN)
def test_unnamed_children_expire_with_their_parent(world, child, pool):
    Keeper.options(name="parent", pool=pool, storage_path=world.disk.path, ttl=20).remote(CHILDREN[child])
    assert len(stored_names(world)) >= 2
    world.kernel.sleep(45)
    assert stored_names(world) == ["child"] * (child == "named")


@pytest.mark.parametrize("child", ["unnamed", "pooled"])
def test_unnamed_children_are_deleted_with_their_parents_pool(world, child):
    parent = Keeper.options(name="parent", pool="parents", storage_path=world.disk.path).remote(CHILDREN[child])
    rayrdma.stop_actor(parent.status().pool, delete=True)
    assert stored_names(world) == []


@rayrdma.replicated
class Keeper:
    def __init__(self, create):
        self.child = create()

    def handle(self):
        return self.child


def test_a_parent_that_may_return_keeps_its_children_and_so_does_its_deleted_copy(world, tmp_path):
    path = str(world.disk.path)
    parent = Parent.options(name="parent", storage_path=path).remote(CHILDREN["unnamed"])
    assert parent.add() == 1
    backups.back_up(path, "parent", tmp_path / "backup")
    backups.restore(path, "copy", tmp_path / "backup")
    rayrdma.get_actor("copy", storage_path=path).stop(delete=True)
    parent.stop(delete=False)
    assert parent.add() == 2
    child = parent.handle()
    parent.stop(keep_history=True)
    assert child.add() == 3


@pytest.mark.parametrize("fail", [lambda: 1 / 0, lambda: (n for n in [1])], ids=["raises", "cannot be pickled"])
@pytest.mark.parametrize("is_stored", [True, False])
def test_a_failed_creation_leaves_no_child(world, fail, is_stored):
    parent = Parent.options(name="parent", storage_path=world.disk.path if is_stored else None)
    with pytest.raises((ZeroDivisionError, rayrdma.UsageError)):
        parent.remote(lambda: (Tally.remote(), fail()))
    assert (is_stored and stored_names(world), running_actor_names()) == (is_stored and [], [])


@rayrdma.step
def stop(actor):
    actor.stop()


@rayrdma.replicated
class Dismissing:
    def __init__(self):
        Tally.remote().stop()
        self.helper, self.queue = Tally.remote(), rayrdma.Queue()

    def dismiss(self):
        stop(self.helper)

    def __ray_shutdown__(self):
        self.queue.shutdown()


def test_a_parent_stops_an_unnamed_child_as_it_would_without_storage(world, caplog):
    parent = Dismissing.options(name="parent", storage_path=world.disk.path).remote()
    assert len(stored_names(world)) == 3
    parent.dismiss()
    assert len(stored_names(world)) == 2
    parent.stop(delete=True)
    assert (stored_names(world), caplog.messages) == ([], [])
