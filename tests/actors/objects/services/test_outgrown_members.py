"""A member that outgrows its pool takes calls while its own processes start, whatever happens meanwhile."""

import os
import time

import pytest

import rayrdma
from rayrdma.actors.objects.code.importer import BundleImporter
from rayrdma.actors.objects.hosting import manager_actor
from rayrdma.actors.objects.services import handover, member_move, pool_controller
from rayrdma.actors.ray_support.nodes import actor_names
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.executor import member_checks, pooled, recorder
from rayrdma.replication.pools import member_table, members
from tests.actors.objects.directory.test_name_races import before, wait_for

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
def test_calls_do_not_wait_for_the_processes_to_start(world, create):
    before(world, manager_actor, "load_spec", lambda: time.sleep(5))
    seconds = call_until_moved(hoard := create())
    assert len(seconds) > 50
    assert max(seconds) < 0.5
    assert hoard.status().moved == "it has grown to more than 4 MB"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (member_move, "_initial_state"),
        (manager_actor, "load_spec"),
        (handover, "_submit"),
        (recorder.Recorder, "export_calls"),
        (member_table.MemberTable, "freeze"),
        (manager_actor, "record_handover"),
        (handover.PoolHandover, "announce"),
    ],
)
def test_no_call_is_lost_if_a_process_of_the_move_is_killed(world, create, owner, step):
    before(world, owner, step, lambda: world.kernel.kill(world.kernel.process))
    assert max(call_until_moved(create())) < 8


@pytest.mark.slow
def test_calls_do_not_wait_for_the_import_of_the_class(world, create):
    use, warm = BundleImporter.use, set()

    def slow_first_use(importer, code, alone=True):
        if world.kernel.process.name == "hoard" and importer not in warm:
            warm.add(importer)
            time.sleep(5)
        use(importer, code, alone)

    world.linker.patch(BundleImporter, "use", slow_first_use)
    assert max(call_until_moved(create())) < 0.5
    assert warm


@pytest.mark.slow
def test_calls_do_not_wait_for_a_slow_conversion(world, create):
    before(world, member_move, "_initial_state", lambda: time.sleep(20))
    assert max(call_until_moved(create())) < 0.5


@pytest.mark.sampled
def test_a_member_keeps_working_if_its_processes_cannot_start(world, create):
    def fail():
        raise EnvironmentProblem("no room")

    before(world, member_move, "create_actor", fail)
    call_until_moved(create())


@pytest.mark.slow
@pytest.mark.parametrize("fails_over", [False, True])
def test_the_name_is_free_after_a_stop_during_the_start(world, create, fails_over):
    before(world, manager_actor, "load_spec", lambda: time.sleep(2))
    hoard = create()
    for _ in range(300):  # until the followers have measured it too
        hoard.add()
    wait_for(lambda: "hoard" in actor_names())
    if fails_over:
        os.kill(hoard.status().leader.pid, 9)
    hoard.stop()
    assert create(0).status().pool


def test_a_primitive_keeps_its_entries(world, create):
    entries = rayrdma.Dict(pool="pool")
    entries.update({"large": bytes(LIMIT), "small": 1})
    wait_for(lambda: not entries._actor.status().pool)
    assert dict(entries.items()) == {"large": bytes(LIMIT), "small": 1}


@pytest.mark.slow
def test_a_stop_does_not_wait_for_the_backoff_of_earlier_attempts(world, create):
    world.linker.patch(pool_controller, "free_memory_bytes", lambda shared: 0)
    hoard = create()
    time.sleep(70)
    started = time.monotonic()
    hoard.stop()
    assert time.monotonic() < started + 3


@pytest.mark.sampled
def test_a_member_that_cannot_move_is_not_throttled_for_long(world, create):
    world.linker.patch(pool_controller, "free_memory_bytes", lambda shared: 0)
    entries = rayrdma.Dict(pool="pool")
    entries["key"] = bytes(LIMIT)
    time.sleep(11)
    started = time.monotonic()
    for _ in range(10):
        entries["key"] = bytes(500_000)
    assert time.monotonic() < started + 0.2


class GrowsAGenerator:
    def __getstate__(self):
        return vars(self) or "new"

    def __setstate__(self, state):
        self.numbers = (number for number in range(3))


def test_a_large_primitive_refuses_a_value_that_it_could_not_copy(world):
    entries = rayrdma.Dict(pool="pool")
    entries["large"] = bytes(2 * member_checks.MAX_CHECKED_PRIMITIVE_BYTES)
    with pytest.raises(rayrdma.UsageError, match="numbers cannot be copied"):
        entries["bad"] = GrowsAGenerator()
    assert "bad" not in entries


class Thinker(Hoard):
    def think(self):
        time.sleep(0.002)


def test_slow_calls_of_a_large_member_are_not_each_followed_by_a_check(world):
    thinker, checks, check = rayrdma.replicated(pool="pool")(Thinker).remote(), [], member_checks.MemberChecks._measure
    thinker.add(2 << 20)
    world.linker.patch(member_checks.MemberChecks, "_measure", lambda *args: checks.append(args) or check(*args))
    pickled = members.pack_loadable_state
    world.linker.patch(members, "pack_loadable_state", lambda value: time.sleep(0.008) or pickled(value))
    for _ in range(200):
        thinker.think()
    assert 10 < len(checks) < 30
