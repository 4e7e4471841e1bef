"""A new actor catches up with the member that it replaces. Nobody sees it earlier, and nobody sees a difference."""

import contextlib
import os
import random
import secrets
import time
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import ray
from numpy.random import default_rng

import rayrdma
from rayrdma.actors.objects.direct.ray_hooks import SWITCH
from rayrdma.actors.objects.hosting import manager_actor
from rayrdma.actors.objects.services import handover
from rayrdma.actors.objects.services.handover import PoolHandover
from rayrdma.mutants.diff import read_patches
from rayrdma.replication.executor import member_checks, pooled, recorder
from rayrdma.replication.pools import member_calls, member_table
from rayrdma.replication.pools.pool_machine import Pool
from tests.actors.objects.directory.test_name_races import before, wait_for
from tests.actors.objects.replica.test_large_states import break_forks
from tests.mutation import rejecting_missing_names
from tests.simulated import in_client, restart_cluster
from tests.simulation.actors import SOURCES
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

LIMIT = 20_000
PATCHES = read_patches(Path(__file__).with_name("handover.diff"))


class Notes:
    def __init__(self):
        self.items, self.padding = [], b""

    def pad(self, padding):
        self.padding = padding

    def add(self, item):
        self.items.append(item)
        return item

    def add_and_fail(self, item):
        return self.add(item) / 0

    def add_token(self):
        return self.add((secrets.token_hex(), time.time()))

    def add_pid(self, padding=0):
        return self.add((SOURCES["undeclared"](), bytes(padding * 1_000)))

    def add_pid_quietly(self):
        self.add_pid()

    def send_pid(self):
        rayrdma.send(self.add, self.add_pid(), after=1_000)

    def send(self, other, item, after=0):
        rayrdma.send(other.add, item, after=after)

    def copy_to(self, other):
        with contextlib.suppress(rayrdma.UsageError):
            self.add(other.add("copied"))

    @rayrdma.by_state
    def add_declared(self):
        self.add_pid()

    def now(self):
        return rayrdma.now()

    @rayrdma.read
    def get(self, other=None):
        return self.items if other is None else other.get()

    @rayrdma.read
    def get_with_pid(self):
        return self.items, SOURCES["undeclared"]()

    @rayrdma.read
    def get_slowly(self):
        time.sleep(1)
        return self.items

    @rayrdma.read
    def sample(self, size=1):
        drawn = secrets.token_hex(), random.random(), np.random.rand(size), default_rng().random()
        return *drawn, time.time(), time.monotonic()

    @rayrdma.read
    def export(self, path):
        with open(path, "a") as file:
            file.write("exported")


class Move:
    """A stored member, `notes`, whose move is paused just before a step of its new manager."""

    def __init__(self, world, step=(PoolHandover, "catch_up"), atomic=False, **options):
        for module in member_checks, member_table, pooled:
            world.linker.patch(module, "MAX_MEMBER_BYTES", LIMIT)
        for module in member_checks, pooled, recorder:
            world.linker.patch(module, "COSTLY_CHECK_BYTES", LIMIT)
        self.world, self.manager, self.is_paused = world, None, True
        self.copies = []  # for each further copy of the state, whether the member was frozen
        create = partial(
            rayrdma.replicated(atomic=atomic)(Notes).options, pool="pool", storage_path=world.disk.path, **options
        )
        self.neighbour, self.notes = create(name="neighbour").remote(), create(name="notes").remote()
        before(world, *step, self._pause)
        copy = PoolHandover._copy_state
        world.linker.patch(
            PoolHandover, "_copy_state", lambda *args: self.copies.append(copy(*args)) or self.copies[-1]
        )
        self.notes.pad(bytes(LIMIT))
        wait_for(lambda: self.manager)

    def _pause(self):
        self.manager = self.world.kernel.process
        while self.is_paused:
            time.sleep(0.001)

    def finish(self):
        self.is_paused = False
        wait_for(lambda: not self.notes.status().pool)
        return self.notes.get()

    def restored(self):
        restart_cluster(self.world)
        return rayrdma.get_actor("notes", storage_path=self.world.disk.path).get()


def without_follower_reports(world):
    """Keep the pool's followers from exposing a method, as when it is called just before the member is frozen."""
    world.linker.patch(pooled.PoolExecutor, "report", lambda *args: None)
    return Move(world)


def repeatable_calls(world):
    move = Move(world)
    tokens = [move.notes.add_token() for _ in range(5)]
    assert move.notes.get() == tokens
    with pytest.raises(TypeError):
        move.notes.add()
    move.neighbour.send(move.notes, "received")
    move.notes.send(move.neighbour, "sent")
    move.notes.send(move.neighbour, "later", after=8)
    time.sleep(1)
    assert move.finish() == [*tokens, "received"]
    assert not move.copies
    time.sleep(10)
    assert move.neighbour.get() == ["sent", "later"]
    os.kill(move.notes.status().leader.pid, 9)
    assert move.notes.get() == move.restored() == [*tokens, "received"]


def last_moment(world):
    move = Move(world, flush_seconds=60)
    before(world, PoolHandover, "_call", move._pause, lambda self, method, *args: method == "move out" and pause())

    def pause():
        move.is_paused = True
        return True

    move.is_paused = False
    wait_for(lambda: move.is_paused)
    move.notes.add("last")
    assert move.finish() == move.restored() == ["last"]


def different_result(world):
    move = without_follower_reports(world)
    seen = [move.notes.add_pid()]
    assert move.finish() == seen
    assert move.restored() == seen


def different_large_result(world):
    move = without_follower_reports(world)
    assert [move.notes.add_pid(100)] == move.finish()


def different_read(world):
    move = without_follower_reports(world)
    move.notes.add_pid_quietly()
    seen = move.notes.get()
    assert move.finish() == seen
    assert move.restored() == seen


def different_slow_read(world):
    move = without_follower_reports(world)
    move.notes.add(0)
    for _ in range(5):
        move.notes.get_slowly()
    move.notes.add_pid_quietly()
    assert move.notes.get() == move.finish()


def random_read(world):
    move = Move(world)
    move.notes.add(1)
    assert {*move.notes.sample()[:2]}.isdisjoint(move.notes.sample(100_000)[:2])
    time.sleep(1)
    move.notes.add(2)
    assert move.finish() == move.restored() == [1, 2]
    assert not move.copies


def every_call_differs(world):
    move, seen = without_follower_reports(world), []
    world.linker.patch(recorder.Recorder, "is_diverted", lambda *args: False)  # as if each call had a new method
    while move.notes._info.method_suffix:
        move.is_paused = len(seen) < 3
        seen.append(move.notes.add_pid())
    assert move.finish()[: len(seen) - 1] == seen[:-1]  # the last call ran on the new actor's replicas
    assert move.copies == [False, False, True]


def atomic(world):
    move = Move(world, atomic=True)
    move.notes.add(1)
    with pytest.raises(ZeroDivisionError):
        move.notes.add_and_fail(2)
    move.notes.add(3)
    assert move.finish() == move.restored() == [1, 3]
    assert not move.copies


def message_before_the_pickle(world):
    move = Move(world)
    move.notes.add_declared()
    for item in range(6):  # the member is pickled after a method's first calls
        move.notes.send(move.neighbour, item, after=8)
    move.finish()
    time.sleep(10)
    assert move.neighbour.get() == [*range(6)]


def different_nested_read(world):
    move = without_follower_reports(world)
    move.notes.add_pid_quietly()
    assert move.neighbour.get(move.notes) == move.finish()


def different_message(world):
    move = without_follower_reports(world)
    move.notes.send_pid()
    move.finish()
    assert move.copies == [False]


def by_state(world):
    move = Move(world)
    move.notes.add_declared()
    move.finish()
    assert move.copies == [False]


def nested_call(world):
    move = Move(world)
    move.notes.copy_to(move.neighbour)
    rayrdma.transaction((move.notes.add, 1), (move.neighbour.add, 1))
    assert move.finish() == move.neighbour.get() == ["copied", 1]


def lost_pool_leader(world):
    move = Move(world)
    move.notes.add(1)
    os.kill(move.neighbour.status().leader.pid, 9)
    move.notes.add(2)
    time.sleep(5)
    move.notes.add(3)
    assert move.finish() == [1, 2, 3]


def lost_manager(world):
    move = Move(world)
    move.notes.add(1)
    world.kernel.kill(move.manager)
    assert move.finish() == [1]


def lost_cluster(world):
    move = Move(world)
    move.notes.add(1)
    assert move.restored() == [1]
    move.notes.pad(bytes(LIMIT))
    assert move.finish() == move.restored() == [1]


def early_delivery(world):
    move = Move(world)
    move.notes.send(move.neighbour, "sent", after=3)
    before(world, manager_actor, "publish_epoch", lambda: time.sleep(10))
    move.is_paused = False
    time.sleep(8)
    assert move.neighbour.get() == []
    time.sleep(5)
    assert move.neighbour.get() == ["sent"]


def clock_set_back(world):
    move = Move(world, (manager_actor, "load_spec"))
    time.sleep(20)
    earlier = move.notes.now()
    world.kernel.nodes[0].wall_offset_ns -= 3600 * 10**9
    move.finish()
    assert move.notes.now() >= earlier


def upgrade(world):
    class Upgraded(Notes):
        def add(self, item):
            return super().add(-item)

    move = Move(world)
    move.notes.upgrade(type("Notes", (Upgraded,), {}))
    move.notes.add(1)
    assert move.finish() == [-1]
    assert move.notes.add(2) == -2


def throttle(world):
    def load(notes):
        began = time.monotonic()
        calls = [each for number in range(20) for each in (notes.pad.remote(bytes(500_000)), notes.add.remote(number))]
        ray.get(calls)
        return time.monotonic() - began

    move = Move(world)
    loading, slowest = in_client(world, load, move.notes), 0.0
    while not loading.done():
        began = time.monotonic()
        move.neighbour.add(0)
        slowest = max(slowest, time.monotonic() - began)
        time.sleep(0.01)
    assert slowest < 0.03
    assert 0.5 < loading.result() < 2
    assert move.finish() == [*range(20)]


SCENARIOS = {
    each.__name__: each
    for each in (
        *(repeatable_calls, last_moment, different_result, different_read, different_nested_read, different_message),
        *(by_state, nested_call, lost_pool_leader, lost_manager, lost_cluster, early_delivery, clock_set_back),
        *(different_large_result, different_slow_read, random_read, upgrade, throttle),
        *(every_call_differs, atomic, message_before_the_pickle),
    )
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_move_changes_nothing(world, name):
    SCENARIOS[name](world)


def test_a_read_that_writes_a_file_is_not_repeated(world, tmp_path):
    move, file = Move(world), tmp_path / "export"
    move.notes.add(1)
    move.notes.export(str(file))
    written = file.read_text()
    move.finish()
    assert file.read_text() == written


@pytest.mark.slow
def test_a_slow_new_actor_catches_up_with_a_bulk_load(world):
    move, submit, seconds = Move(world), handover._submit, []
    world.linker.patch(handover, "_submit", lambda log, calls: time.sleep(len(calls) / 8e6) or submit(log, calls))
    while move.notes._info.method_suffix:
        move.is_paused, began = len(seconds) < 30, time.monotonic()
        move.notes.pad(bytes(200_000))
        seconds.append(time.monotonic() - began)
        assert len(seconds) < 100
    assert max(seconds) < 0.2


@pytest.mark.slow
def test_a_backlog_of_remote_calls_does_not_cost_their_process_its_lease(world):
    move, lock = Move(world), rayrdma.Lock("lock", lease=0.5, pool="pool", storage_path=world.disk.path)
    with lock:
        ray.get([move.notes.pad.remote(bytes(500_000)) for _ in range(50)])
        assert lock.locked()


def test_a_stopped_actor_does_not_return_from_a_pool_that_missed_the_end_of_its_move(world):
    Move(world, (PoolHandover, "announce")).restored()
    get = partial(rayrdma.get_actor, storage_path=world.disk.path)
    get("notes").stop()
    assert get("neighbour").get() == []
    with pytest.raises(ValueError, match="there is no replicated actor"):
        get("notes")


@pytest.mark.sampled
@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
def test_a_state_is_copied_in_parts_while_the_member_takes_calls(world, failure):
    break_forks(world, failure)
    world.linker.patch(recorder, "EXPORT_PART_BYTES", 3_000)
    move, count = Move(world), 0
    rayrdma.transaction((move.notes.add, 0), (move.neighbour.add, 0))
    while move.notes._info.method_suffix:
        count, move.is_paused = move.notes.add(count + 1), False
        time.sleep(0.002)
    assert move.finish() == move.restored() == [*range(count + 1)]
    assert move.copies == [False]


@pytest.mark.slow
def test_a_large_call_delays_no_small_one(world):
    move = Move(world)
    move.notes.pad(np.zeros(member_checks.MAX_ARGUMENT_BYTES + 1, "uint8"))
    began = time.monotonic()
    move.notes.pad(b"small")
    assert move.notes.get() == []
    assert time.monotonic() < began + 0.1
    move.finish()
    assert not move.copies


@pytest.mark.slow
def test_a_backlog_of_remote_calls_does_not_pass_through_the_pool_after_the_move(world):
    world.kernel.process.environ[SWITCH] = "1"
    move, rejected, reject = Move(world), [], Pool._not_here
    world.linker.patch(Pool, "_not_here", lambda *args: rejected.append(args) or reject(*args))
    calls = [
        each
        for number in range(300)
        for each in (
            move.notes.pad.remote(bytes(50_000)),
            move.notes.add.remote(number),
            move.neighbour.add.remote(number),
        )
    ]
    move.is_paused = False
    ray.get(calls)
    assert move.finish() == move.neighbour.get() == [*range(300)]
    assert len(rejected) < 300  # by three replicas


@pytest.mark.sampled
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("scenario", [last_moment, different_read, lost_manager])
def test_a_move_changes_nothing_on_several_nodes(world, scenario):
    scenario(world)


@pytest.mark.slow
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.name)
def test_a_mutant_is_caught(world, patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        SCENARIOS[patch.told_by](world)


def test_slow_calls_do_not_freeze_a_member_that_is_already_moving(world):
    move = Move(world)
    world.linker.patch(member_calls, "SLOW_CALL_NS", -1)
    assert [ray.get(move.notes.add.remote(item), timeout=2) for item in range(6)] == [*range(6)]
    assert move.finish() == [*range(6)]


def test_a_garbage_collection_does_not_delay_the_next_call(world):
    def collect_and_call(pool, *args):
        if pool.recorded and not pool.markers.gc_ns:
            pool.markers.gc_ns, clock = 10**9, pool.clock
            pool.clock = lambda: clock() + 10**9
        return call(pool, *args)

    move, call = Move(world), Pool.call_member
    world.linker.patch(Pool, "call_member", collect_and_call)
    began = time.monotonic()
    assert [move.notes.add(1), move.notes.add(2)] == [1, 2]
    assert time.monotonic() < began + 0.1
