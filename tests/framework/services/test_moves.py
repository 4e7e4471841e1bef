"""A move out of a pool freezes the member, copies it and starts it. Callers wait, and see no other difference."""

import asyncio
import contextlib
import os
import secrets
import time
from functools import partial
from pathlib import Path

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed, PoolRef
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.executor import member_checks, pooled
from rayrdma.framework.core.pools import member_table
from rayrdma.framework.core.pools.pool_machine import EXPORT_MEMBER, FINISH_MOVE, Pool
from rayrdma.framework.hosting import manager_actor
from rayrdma.framework.services import member_move, pool_controller
from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.directory.test_name_races import before, wait_for
from tests.mutation import rejecting_missing_names
from tests.simulated import in_client, restart_cluster
from tests.simulation.actors import SOURCES
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

LIMIT = 20_000
HUGE = bytes(10 * LIMIT)
PATCHES = read_patches(Path(__file__).with_name("moves.diff"))
STEPS = {
    "freeze": (member_move, "_freeze"),
    "export": (PoolRef, "call", lambda pool, method, *args: method == EXPORT_MEMBER and len(args) == 1),
    "convert": (member_move, "convert_to_stand_alone"),
    "start": (manager_actor, "load_spec"),
    "create the log": (manager_actor.ActorManager, "_create_memories"),
    "serve": (manager_actor.ActorManager, "_start_background_jobs"),
    "finish": (PoolRef, "call", lambda pool, method, *args: method == FINISH_MOVE),
}
"""The function with which each step of a move begins, and a condition on its arguments."""


class Notes:
    def __init__(self):
        self.items, self.padding = [], b""

    def pad(self, padding):
        self.padding = padding

    def padding_bytes(self, ballast=None):
        return len(self.padding)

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

    def send(self, other, item, after=0):
        rayrdma.send(other.add, item, after=after)

    def copy_to(self, other):
        with contextlib.suppress(rayrdma.UsageError):
            self.add(other.add("copied"))

    def now(self):
        return rayrdma.now()

    @rayrdma.read
    def get(self, other=None):
        return self.items if other is None else other.get()


def lower_limits(world):
    for module in member_checks, member_table, pooled:
        world.linker.patch(module, "MAX_MEMBER_BYTES", LIMIT)
    world.linker.patch(member_checks, "MAX_OUTGROWN_BYTES", len(HUGE))


class Move:
    """A stored member, `notes`, whose move is paused just before one of the `STEPS`, in the process `paused`."""

    def __init__(self, world, step="freeze", atomic=False, **options):
        lower_limits(world)
        self.world, self.paused, self.is_paused = world, None, True
        create = partial(
            rayrdma.replicated(atomic=atomic)(Notes).options, pool="pool", storage_path=world.disk.path, **options
        )
        self.neighbour, self.notes = create(name="neighbour").remote(), create(name="notes").remote()
        owner, name, *condition = STEPS[step]
        before(world, owner, name, self._pause, *condition)
        self.notes.pad(bytes(LIMIT))
        wait_for(lambda: self.paused)

    def _pause(self):
        self.paused = self.world.kernel.process
        while self.is_paused:
            time.sleep(0.001)

    def finish(self):
        self.is_paused = False
        wait_for(lambda: not self.notes.status().pool)
        return self.notes.get()

    def restored(self):
        restart_cluster(self.world)
        return rayrdma.get_actor("notes", storage_path=self.world.disk.path).get()


def calls_and_messages(world):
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
    time.sleep(10)
    assert move.neighbour.get() == ["sent", "later"]
    os.kill(move.notes.status().leader.pid, 9)
    assert move.notes.get() == move.restored() == [*tokens, "received"]


def unflushed_call(world):
    move = Move(world, flush_seconds=60)
    move.notes.add("last")
    assert move.finish() == move.restored() == ["last"]


def call_after_the_copy(world):
    move = Move(world, "start")
    write = in_client(world, lambda notes: notes.add("late"), move.notes)
    time.sleep(3)
    assert move.neighbour.add.options(timeout=0.1)(1) == 1
    move.finish()
    assert write.result() == "late"
    assert move.notes.get() == move.restored() == ["late"]


def unrepeatable_calls(world):
    world.linker.patch(pooled.PoolExecutor, "report", lambda *args: None)  # as if the freeze came before any report
    move = Move(world)
    for _ in range(7):
        move.notes.add_pid_quietly()
    assert move.notes.get() == move.finish() == move.restored()


def nested_call_after_the_freeze(world):
    move = Move(world)
    move.notes.add.remote(HUGE)
    move.neighbour.copy_to(move.notes)
    assert move.finish() == [HUGE]


def primitive(world):
    lower_limits(world)
    entries = rayrdma.Dict(pool="pool")
    entries["large"] = bytes(LIMIT)
    entries["small"] = 1
    wait_for(lambda: not entries._actor.status().pool)
    assert dict(entries.items()) == {"large": bytes(LIMIT), "small": 1}


def atomic(world):
    move = Move(world, atomic=True)
    move.notes.add(1)
    with pytest.raises(ZeroDivisionError):
        move.notes.add_and_fail(2)
    move.notes.add(3)
    assert move.finish() == move.restored() == [1, 3]


def nested_call(world):
    move = Move(world)
    move.notes.copy_to(move.neighbour)
    rayrdma.transaction((move.notes.add, 1), (move.neighbour.add, 1))
    assert move.finish() == move.neighbour.get() == ["copied", 1]


def lost_cluster(world):
    move = Move(world)
    move.notes.add(1)
    assert move.restored() == [1]
    move.notes.pad(bytes(LIMIT))
    assert move.finish() == move.restored() == [1]


def clock_set_back(world):
    move = Move(world)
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


SCENARIOS = {
    each.__name__: each
    for each in (
        *(calls_and_messages, unflushed_call, call_after_the_copy, unrepeatable_calls, nested_call_after_the_freeze),
        *(primitive, atomic, nested_call, lost_cluster, clock_set_back, upgrade),
    )
}


@pytest.mark.sampled
@pytest.mark.parametrize("name", SCENARIOS)
def test_a_move_changes_nothing(world, name):
    SCENARIOS[name](world)


@pytest.mark.slow
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.name)
def test_a_mutant_is_caught(world, patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        SCENARIOS[patch.told_by](world)


@pytest.mark.slow
@pytest.mark.world(nodes=3)
@pytest.mark.parametrize("scenario", [unflushed_call, call_after_the_copy])
def test_a_move_changes_nothing_on_several_nodes(world, scenario):
    scenario(world)


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["the process of that step", "the pool's leader", "the cluster"])
@pytest.mark.parametrize("step", STEPS)
def test_a_kill_at_any_step_loses_and_repeats_no_call(world, step, victim):
    move = Move(world, step)
    if victim == "the cluster":
        assert move.restored() == []
        calls = [move.notes.add.remote(number) for number in range(5)]
    else:
        calls = [move.notes.add.remote(number) for number in range(5)]
        time.sleep(0.1)
        os.kill(move.neighbour.status().leader.pid if victim == "the pool's leader" else move.paused.pid, 9)
    # A new leader has a member moved only after a write.
    size = move.notes.padding_bytes.remote(HUGE)
    move.finish()
    assert ray.get(size) == LIMIT
    assert ray.get(calls) == move.notes.get() == move.restored() == [*range(5)]


def blocking(notes):
    notes.add(HUGE)
    first = notes.get()
    notes.add("later")
    return first


def through_ray(notes, switch="0"):
    os.environ[SWITCH] = switch
    notes.add.remote(HUGE)
    time.sleep(1)
    return ray.get([notes.get.remote(), notes.add.remote("later")])[0]


def remote(notes):
    return through_ray(notes, "1")


def awaited(notes):
    async def main():
        write = asyncio.ensure_future(notes.add.call_async(HUGE))
        await asyncio.sleep(1)
        return (await asyncio.gather(notes.get.call_async(), notes.add.call_async("later"), write))[0]

    return asyncio.run(main())


@pytest.mark.slow
@pytest.mark.parametrize("kills_leader", [False, True])
@pytest.mark.parametrize("caller", [blocking, through_ray, remote, awaited])
def test_the_calls_after_an_oversized_write_keep_their_order(world, caller, kills_leader):
    move = Move(world)
    read = in_client(world, caller, move.notes)
    time.sleep(0.7)
    if kills_leader:
        os.kill(move.neighbour.status().leader.pid, 9)
    time.sleep(4)
    move.finish()
    assert read.result() == [HUGE]
    assert move.notes.get() == move.restored() == [HUGE, "later"]


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [0, 1, 2.2])
@pytest.mark.parametrize("is_reference", [False, True])
def test_awaited_writes_keep_their_order_through_probes_and_through_ray(world, pause_s, is_reference):
    async def main(notes):
        first = asyncio.ensure_future(notes.add.call_async(HUGE))
        await asyncio.sleep(pause_s)
        await asyncio.gather(first, notes.add.call_async(ray.put(1) if is_reference else 1), notes.add.call_async(2))

    move = Move(world)
    caller = in_client(world, lambda notes: asyncio.run(main(notes)), move.notes)
    time.sleep(4)
    move.finish()
    caller.result()
    assert move.notes.get() == [HUGE, 1, 2]


@pytest.mark.slow
def test_awaited_writes_keep_their_order_around_a_call_through_ray(world):
    async def main(notes):
        first = asyncio.ensure_future(notes.add.call_async(HUGE))
        await asyncio.sleep(0.5)
        await asyncio.gather(first, notes.pad.remote(ray.put(b"")), notes.add.call_async(1))

    move = Move(world)
    caller = in_client(world, lambda notes: asyncio.run(main(notes)), move.notes)
    time.sleep(4)
    move.finish()
    caller.result()
    assert move.notes.get() == [HUGE, 1]


@pytest.mark.slow
def test_an_oversized_write_ends_the_backoff_of_failed_moves(world):
    def fail(*args):
        attempts.append(args)
        time.sleep(2)
        raise RuntimeError("no processes")

    lower_limits(world)
    world.linker.patch(pool_controller, "move_out", fail)
    attempts, notes = [], rayrdma.replicated(Notes).options(pool="pool").remote()
    notes.pad(bytes(LIMIT))
    while len(attempts) < 5:
        time.sleep(0.1)
    with pytest.raises(MoveFailed, match="no processes"):
        notes.add.options(timeout=8)(HUGE)


def test_the_caller_learns_why_the_move_fails(world):
    lower_limits(world)
    world.linker.patch(pool_controller, "MIN_FREE_RAM_BYTES", 1 << 60)
    notes = rayrdma.replicated(Notes).options(pool="pool").remote()
    with pytest.raises(MoveFailed, match="free memory"):
        notes.add.options(timeout=5)(HUGE)
    notes.stop(delete=True)


@pytest.mark.slow
@pytest.mark.parametrize("size", [len(HUGE), 3 << 20])
def test_an_oversized_argument_does_not_pass_through_the_pools_log(world, size):
    def recording(state, slot, batch, data, *args):
        if len(data) > len(HUGE):
            logs.append(type(state.sessions))
        return apply(state, slot, batch, data, *args)

    move, logs, apply = Move(world), [], ReplicaState.apply
    world.linker.patch(ReplicaState, "apply", recording)
    write = in_client(world, lambda notes: len(notes.add(bytes(size))), move.notes)
    time.sleep(2)
    move.finish()
    assert write.result() == size
    assert move.notes.get() == move.restored() == [bytes(size)]
    assert logs
    assert pooled.PoolExecutor not in logs


@pytest.mark.slow
def test_a_backlog_of_remote_calls_does_not_cost_their_process_its_lease(world):
    move, lock = Move(world), rayrdma.Lock("lock", lease=0.5, pool="pool", storage_path=world.disk.path)
    with lock:
        calls = [move.notes.pad.remote(bytes(500_000)) for _ in range(50)]
        time.sleep(2)
        move.finish()
        ray.get(calls)
        assert lock.locked()


@pytest.mark.slow
def test_a_stopped_actor_does_not_return_from_a_pool_that_missed_the_end_of_its_move(world):
    Move(world, "finish").restored()
    get = partial(rayrdma.get_actor, storage_path=world.disk.path)
    get("notes").stop(delete=True)
    assert get("neighbour").get() == []
    with pytest.raises(ValueError, match="there is no replicated actor"):
        get("notes")


@pytest.mark.slow
def test_a_backlog_of_remote_calls_does_not_pass_through_the_pool_after_the_move(world):
    world.kernel.process.environ[SWITCH] = "1"
    move, rejected, reject = Move(world, "start"), [], Pool.reject_call
    world.linker.patch(Pool, "reject_call", lambda *args: rejected.append(args) or reject(*args))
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
