"""A member that outgrows its pool is moved out, and takes calls for as long as that move cannot begin."""

import os
import time

import pytest

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed
from rayrdma.framework.core.executor import member_checks, pooled
from rayrdma.framework.core.pools import member_table
from rayrdma.framework.hosting import manager_actor
from rayrdma.framework.services import member_move, pool_controller
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import actor_names
from tests.framework.directory.test_name_races import before, wait_for

LIMIT = 20_000


class Hoard:
    def __init__(self):
        self.items = []

    def add(self, size=0):
        self.items.append(bytes(size))
        return len(self.items)


@pytest.fixture(params=[False, True], ids=["in memory", "stored"])
def create(request, world):
    """Return a function that creates a pooled actor, and makes it outgrow its pool."""
    for module in member_checks, member_table, pooled:
        world.linker.patch(module, "MAX_MEMBER_BYTES", LIMIT)
    options = {"pool": "pool", "storage_path": world.disk.path if request.param else None}
    rayrdma.replicated(Hoard).options(name="neighbour", **options).remote()

    def create_hoard(size=LIMIT):
        hoard = rayrdma.replicated(Hoard).options(name="hoard", **options).remote()
        assert hoard.add(size) == 1
        return hoard

    return create_hoard


def call_until_moved(hoard):
    """Call an actor until it has left its pool, and return how long each call took."""
    seconds = []
    while hoard.status().pool or not seconds:
        started = time.monotonic()
        assert hoard.add() == len(seconds) + 2
        seconds.append(time.monotonic() - started)
        assert len(seconds) < 2_000
        time.sleep(0.05)
    assert hoard.add() == len(seconds) + 2
    return seconds


@pytest.mark.slow
def test_calls_wait_once_for_the_processes_to_start(world, create):
    before(world, manager_actor, "load_spec", lambda: time.sleep(5))
    hoard, seconds = create(), []
    for count in range(2, 40):
        started = time.monotonic()
        assert hoard.add() == count
        seconds.append(time.monotonic() - started)
        time.sleep(0.05)
    assert sum(each > 0.5 for each in seconds) == 1
    assert hoard.status().moved == "it has grown to more than 4 MB"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (member_table.MemberTable, "freeze"),
        (manager_actor, "load_spec"),
    ],
)
def test_no_call_is_lost_if_a_process_of_the_move_is_killed(world, create, owner, step):
    before(world, owner, step, lambda: world.kernel.kill(world.kernel.process))
    assert max(call_until_moved(create())) < 8


@pytest.mark.slow
def test_a_failed_move_is_reported_and_repeated(world, create):
    def fail(*args, **kwargs):
        raise EnvironmentProblem("no room")

    create_actor = member_move.create_actor
    world.linker.patch(member_move, "create_actor", fail)
    hoard = create()
    time.sleep(0.8)
    with pytest.raises(MoveFailed, match="no room"):
        hoard.add()
    world.linker.patch(member_move, "create_actor", create_actor)
    time.sleep(3)
    call_until_moved(hoard)


@pytest.mark.slow
@pytest.mark.parametrize("fails_over", [False, True])
def test_the_name_is_free_after_a_stop_during_the_start(world, create, fails_over):
    before(world, manager_actor, "load_spec", lambda: time.sleep(2))
    hoard = create()
    leader = hoard.status().leader.pid
    wait_for(lambda: "hoard" in actor_names())
    if fails_over:
        os.kill(leader, 9)
    hoard.stop(delete=True)
    assert create(0).status().pool


@pytest.mark.slow
def test_a_stop_does_not_wait_for_the_backoff_of_earlier_attempts(world, create):
    world.linker.patch(pool_controller, "free_ram_bytes", lambda: 0)
    hoard = create()
    time.sleep(70)
    started = time.monotonic()
    hoard.stop(delete=True)
    assert time.monotonic() < started + 3


@pytest.mark.slow
def test_a_member_takes_calls_until_there_is_memory_for_its_processes(world, create):
    free_bytes = 0
    world.linker.patch(pool_controller, "free_ram_bytes", lambda: free_bytes)
    hoard = create()
    time.sleep(5)
    assert hoard.add(LIMIT) == 2
    assert "free memory" in str(hoard.status().failures)
    free_bytes = 1 << 40
    for count in range(3, 100):  # the earlier error does not reach the calls that wait for this move
        assert hoard.add() == count
        time.sleep(0.1)
    assert not hoard.status().pool


class GrowsAGenerator:
    def __getstate__(self):
        return vars(self) or "new"

    def __setstate__(self, state):
        self.numbers = (number for number in range(3))


def test_a_large_primitive_refuses_a_value_that_it_could_not_copy(world):
    entries = rayrdma.Dict(pool="pool")
    entries["large"] = bytes(200_000)
    with pytest.raises(rayrdma.UsageError, match="numbers cannot be copied"):
        entries["bad"] = GrowsAGenerator()
    assert "bad" not in entries
