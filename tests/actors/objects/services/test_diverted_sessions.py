"""A call that is too large or unrepeatable waits for its actor's move. Other callers continue (rule N4 of pools)."""

import asyncio
import os
import time
from pathlib import Path

import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.actors.objects.direct.ray_hooks import SWITCH
from rayrdma.actors.objects.hosting import forwarding
from rayrdma.actors.objects.refs.pooled_ref import MoveFailed
from rayrdma.actors.objects.services import handover, pool_controller
from rayrdma.mutants.diff import read_patches
from rayrdma.replication.consensus.state import ReplicaState
from rayrdma.replication.executor import member_checks, pooled
from tests.actors.objects.services.test_handover import LIMIT, Move, Notes
from tests.mutation import rejecting_missing_names
from tests.simulated import in_client
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

HUGE = bytes(10 * LIMIT)
PATCHES = read_patches(Path(__file__).with_name("diverted_sessions.diff"))


@pytest.fixture(autouse=True)
def _low_limit(world):
    world.linker.patch(member_checks, "MAX_OUTGROWN_BYTES", len(HUGE))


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


def only_the_caller_waits(world, caller=awaited, kills_leader=False):
    move = Move(world)
    read = in_client(world, caller, move.notes)
    time.sleep(0.7)
    if kills_leader:
        os.kill(move.neighbour.status().leader.pid, 9)
    time.sleep(2)
    other = in_client(world, lambda notes: notes.add("other") and notes.get(), move.notes)
    time.sleep(2)
    assert other.done()
    assert other.result() == ["other"]
    move.finish()
    assert read.result() == ["other", HUGE]
    assert move.notes.get() == move.restored() == ["other", HUGE, "later"]


def divert(notes):
    with pytest.raises(GetTimeoutError):
        notes.add.options(timeout=0.5)(HUGE)


def reused_session(world):
    move = Move(world)
    divert(move.notes)
    try:
        move.notes.add.options(timeout=0.5)("other")
    finally:
        assert move.finish() == ["other"]


def nested_call(world):
    move = Move(world)
    move.notes.add.remote(HUGE)
    move.neighbour.copy_to(move.notes)
    assert move.finish() == [HUGE]


def expired_session(world):
    move, admit = Move(world), pooled.PoolExecutor.admit

    def expire_and_admit(self, *args):
        for sessions in self.machine.tickets.values():
            for session in sessions.keys() - {self.machine.caller}:
                self._open.pop(session, None)
        return admit(self, *args)

    divert(move.notes)
    world.linker.patch(pooled.PoolExecutor, "admit", expire_and_admit)
    other = in_client(world, lambda notes: notes.add("other"), move.notes)
    time.sleep(2)
    assert not other.done()
    move.finish()
    assert other.result() == "other"


def read_then_write(notes, neighbour, number):
    read = notes.get_with_pid.remote()
    ray.get(notes.add.remote(-number))
    assert -number not in ray.get(read)[0]


def await_read_then_write(notes, neighbour, number):
    async def main():
        return await asyncio.gather(notes.get_with_pid.call_async(), notes.add.call_async(-number))

    assert -number not in asyncio.run(main())[0][0]


def await_two_reads(notes, neighbour, number):
    async def main():
        return await asyncio.gather(notes.get_with_pid.call_async(), notes.get.call_async())

    (first, _), second = asyncio.run(main())
    assert len(first) <= len(second)


def read(notes, neighbour, number):
    notes.get_with_pid()


def write_by_state(notes, neighbour, number):
    notes.add_declared()


def call_neighbour(notes, neighbour, number):
    notes.copy_to(neighbour)


def call_from_neighbour(notes, neighbour, number):
    neighbour.copy_to(notes)


def unrepeatable(world, call=await_read_then_write):
    def repeat(notes, neighbour):
        for number in range(1, 100):
            call(notes, neighbour, number)
            time.sleep(0.05)

    move, submit, seconds = Move(world), handover._submit, []
    world.linker.patch(
        handover, "_submit", lambda log, data: time.sleep(0.5 * (bytes(LIMIT) in data)) or submit(log, data)
    )
    other = in_client(world, repeat, move.notes, move.neighbour)
    while move.notes._info.method_suffix:
        move.is_paused, began = len(seconds) < 50, time.monotonic()
        move.notes.add(len(seconds))
        seconds.append(time.monotonic() - began)
        time.sleep(0.02)
    other.result()
    assert max(seconds) < 0.25
    assert move.copies == [False, False]
    assert [each for each in move.finish() if type(each) is int and each >= 0] == [*range(len(seconds))]
    assert move.notes.get() == move.restored()


SCENARIOS = {
    each.__name__: each for each in (unrepeatable, only_the_caller_waits, reused_session, nested_call, expired_session)
}


@pytest.mark.slow
@pytest.mark.parametrize("kills_leader", [False, True])
@pytest.mark.parametrize("caller", [blocking, through_ray, remote, awaited])
def test_only_the_caller_waits_and_its_calls_keep_their_order(world, caller, kills_leader):
    only_the_caller_waits(world, caller, kills_leader)


@pytest.mark.sampled
@pytest.mark.parametrize("scenario", [reused_session, nested_call, expired_session])
def test_the_pool_rejects_exactly_the_calls_that_could_overtake(world, scenario):
    scenario(world)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        read,
        await_two_reads,
        read_then_write,
        await_read_then_write,
        write_by_state,
        call_neighbour,
        call_from_neighbour,
    ],
)
def test_an_unrepeatable_call_stops_no_other_caller(world, call):
    unrepeatable(world, call)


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
def test_a_diverted_call_ends_the_backoff_of_failed_moves(world):
    def fail(*args):
        attempts.append(args)
        time.sleep(2)
        raise RuntimeError("no processes")

    for module in member_checks, pooled:
        world.linker.patch(module, "MAX_MEMBER_BYTES", LIMIT)
    world.linker.patch(pool_controller, "move_out", fail)
    attempts, notes = [], rayrdma.replicated(Notes).options(pool="pool").remote()
    notes.pad(bytes(LIMIT))
    while len(attempts) < 5:
        time.sleep(0.1)
    with pytest.raises(MoveFailed, match="no processes"):
        notes.add.options(timeout=8)(HUGE)


def test_a_forwarded_call_returns_although_sending_it_takes_seconds(world):
    def attempt_slowly(client, message, give_up_at):
        time.sleep(2 * (len(getattr(message.request, "arguments", b"")) > len(HUGE)))
        reply = attempt(client, message, give_up_at)
        return reply if time.monotonic() < give_up_at else None

    move, attempt = Move(world), LogClient._attempt
    world.linker.patch(LogClient, "_attempt", attempt_slowly)
    world.linker.patch(forwarding, "ARGUMENT_BYTES_PER_S", len(HUGE) / 2)
    call = move.notes.pad.remote(ray.put(HUGE))
    move.finish()
    assert ray.get(call, timeout=20) is None


def test_a_restore_finishes_the_move(world):
    move = Move(world)
    divert(move.notes)
    move.notes.add(1)
    assert move.restored() == move.finish() == [1]


def test_the_caller_learns_why_the_move_fails(world):
    for module in member_checks, pooled:
        world.linker.patch(module, "MAX_MEMBER_BYTES", LIMIT)
    world.linker.patch(pool_controller, "MIN_FREE_RAM_BYTES", 1 << 60)
    notes = rayrdma.replicated(Notes).options(pool="pool").remote()
    with pytest.raises(MoveFailed, match="free memory"):
        notes.add.options(timeout=5)(HUGE)
    notes.stop()


@pytest.mark.slow
@pytest.mark.parametrize("patch", PATCHES, ids=lambda patch: patch.name)
def test_a_mutant_is_caught(world, patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises(AssertionError):
        SCENARIOS[patch.told_by](world)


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
