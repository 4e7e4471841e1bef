"""The files that `test_bakery.py` restores contain the records that it is meant to test."""

from itertools import groupby

import pytest
from msgspec.msgpack import decode

from .depot_files import BUNDLE_PREFIX, epoch_files, files_of, pieces_in, records_in
from .test_depot_records import both_forms, coroutine_image

SETTLE = "settle calls"
TICK = "run the event loop"
UPGRADE = "upgrade the class"
HAS_FRAMES_FIELD = 7
"""The position of ``has_frames`` in a `LoopRecord`."""
RESTART_FIELD = 5
"""The position of ``restart`` in a `Tick`."""


def pickled_frames(machine):
    """Return the state's pickle from an actor's snapshot, which must hold frames."""
    _, state, _, image = decode(machine)
    assert decode(image)[1][HAS_FRAMES_FIELD]
    return state


def pending_calls(machine):
    _, calls, _ = decode(decode(machine)[2])[-1]
    return [call for _, call in calls]


def missing_from(pickled, names):
    return [name for name in names.split() if name.encode() not in pickled]


@both_forms
def test_frames_of_a_package_and_of_asyncio_are_in_a_snapshot(read):
    bakery = read("1556f0b7/frames", "bakery")
    frames = pickled_frames(bakery.machine)
    assert not missing_from(frames, "find_definition bakery.actors Bakery.order bakery.steps tray wait_in_many_ways")
    assert not missing_from(frames, "Event.wait Lock.acquire Queue.get TaskGroup.__aexit__ wait_for sleep Timeout")
    assert not missing_from(frames, "load_dict_iterator CUSTOMER")
    assert {"order", "start", SETTLE} <= {*bakery.methods()}
    assert not bakery.logged_states()


@both_forms
def test_frames_of_a_script_are_in_a_snapshot_and_in_a_logged_state(read):
    kiosk = read("1556f0b7/frames", "kiosk")
    (logged,) = kiosk.logged_states()
    assert not missing_from(pickled_frames(kiosk.machine), "fill_frame Kiosk._serve.<locals>.pay prices Ticket")
    assert not missing_from(logged, "fill_frame Kiosk._serve.<locals>.pay Semaphore.acquire")


@both_forms
def test_calls_are_pending_in_a_snapshot_and_after_it(read):
    caller = read("1556f0b7/calls", "caller")
    assert not missing_from(pickled_frames(caller.machine), "awaited_result load_durable_handle")
    assert len(pending_calls(caller.machine)) == 3
    assert {"weigh", "await_task", "await_actor", SETTLE} <= {*caller.methods()}


@both_forms
def test_references_are_in_a_snapshot_and_in_arguments_after_it(read):
    pantry = read("1556f0b7/references", "pantry")
    assert len(pending_calls(pantry.machine)) == 2
    for stored in pantry, read("1556f0b7/references", "rayrdma.pool.bakery"):
        assert b"load_durable_ref" in stored.machine
        assert stored.methods()[:2] == ["keep_references", SETTLE]
        assert b"load_durable_inputs" in stored.calls()[0][1]


def test_a_snapshot_and_later_batches_name_blobs_and_a_backup_contains_them():
    files = epoch_files("1556f0b7/blobs", "pantry")
    blobs = {name.removesuffix(".blob").partition("-")[2] for name in files if name.endswith(".blob")}
    snapshot = max(name for name in files if name.endswith(".snapshot"))
    snapshot_slot = int(snapshot.removesuffix(".snapshot"))
    later = b""
    for name in files:
        if name.endswith(".batches"):
            for _, first, batches in records_in(files[name]):
                later += b"".join(batch for slot, batch in enumerate(batches, first) if slot > snapshot_slot)
    in_snapshot = {blob for blob in blobs if blob.encode() in files[snapshot]}
    in_batches = {blob for blob in blobs if blob.encode() in later}
    assert in_snapshot - in_batches
    assert in_snapshot & in_batches
    assert in_batches - in_snapshot
    backup = next(pieces_in(files_of("1556f0b7/blobs")["backups/pantry.backup"]))
    assert decode(backup.removeprefix(BUNDLE_PREFIX))[-1].keys() >= in_snapshot | in_batches


@both_forms
def test_a_restart_is_logged_between_two_results_of_a_call(read):
    cashier = read("1556f0b7/eviction", "cashier")
    calls = [call for call in cashier.calls() if call[0] != "add"]
    assert [method for method, _ in calls] == ["start", SETTLE, TICK, TICK, SETTLE]
    (tick,), _ = decode(calls[2][1])
    assert decode(tick)[RESTART_FIELD]
    assert not cashier.logged_states()


@both_forms
@pytest.mark.parametrize("release", ["b1d32aa9", "1556f0b7"])
@pytest.mark.parametrize("name", ["module-mill", "script-mill"])
def test_an_upgrade_is_logged_while_tasks_and_a_call_wait(read, release, name):
    mill = read(f"{release}/upgrade", name)
    assert coroutine_image(mill) == (["_grind", "_rest"], [], [])
    methods = [method for method, _ in groupby(mill.methods())]  # b1d32aa9 has logged duplicates of a command
    assert methods == ["submit", "enter", UPGRADE, "submit", "open"]
    assert not mill.logged_states()
