"""The files that `test_laundry.py` restores contain the records that it is meant to test."""

import re

import pytest
from blake3 import blake3
from msgspec.msgpack import decode

from .depot_files import ARCHIVES, BUNDLE_PREFIX, epoch_files, files_of, pieces_in
from .test_bakery_records import SETTLE, TICK, UPGRADE, missing_from, pickled_frames
from .test_depot_records import both_forms

INPUTS_FIELD = 17
"""The position of ``inputs`` in an `Outcome`."""
KEY_FIELD = 5
"""The position of ``key`` in a `Moment`."""
VALUES = ["draw", "keep_refusal", "fail"]


def tail_of(stored):
    """Return the method and the size of the secret of each command in a snapshot's tail."""
    _, _, _, _, tail, _ = decode(decode(stored.machine)[3])
    return [(method, len(moment[KEY_FIELD])) for method, _, moment in tail]


def tail_methods(stored):
    return [method for method, _ in tail_of(stored)]


@both_forms
def test_steps_are_in_a_tail_in_frames_and_after_them(read):
    tail, frames = read("8423f0c3/steps", "tail"), read("8423f0c3/steps", "frames")
    methods = ["await_step"] * 2 + ["wash", "await_step", SETTLE, "await_step", SETTLE] * 2
    assert tail_methods(tail) == tail.methods() == frames.methods() == methods
    assert not missing_from(pickled_frames(frames.machine), "awaited_step Laundry.await_step")
    for stored in tail, frames:
        assert sum(any(outcome[INPUTS_FIELD:]) for outcome in filter(None, stored.outcomes)) == 2
        assert not stored.logged_states()


@both_forms
def test_call_ids_are_in_a_snapshot_and_after_it(read):
    desk = read("8423f0c3/call-ids", "desk")
    assert not tail_of(desk)
    with_ids = b"".join(arguments for _, arguments in desk.calls() if b"id of the call" in arguments)
    for state in b"finished", b"failed", b"expired", b"waiting", b"cancelled":
        assert state + b" before" in decode(desk.machine)[3]
        assert state + b" after" in with_ids
    assert b"cancelled after" in dict(desk.calls())[TICK]
    assert not desk.logged_states()


@both_forms
def test_an_upgrade_is_in_one_snapshot_and_follows_another(read):
    before, after = (read("8423f0c3/upgrade", f"upgraded-{phase}") for phase in ("before", "after"))
    assert b"old workflow" in pickled_frames(before.machine)
    assert before.methods() == ["submit", "order", SETTLE]
    assert tail_methods(after).count("order") == 2
    assert after.methods() == [UPGRADE, TICK, TICK, "submit", "order", SETTLE]
    assert not after.logged_states()


def test_blobs_have_blake3_ids_and_a_backup_contains_them():
    files = epoch_files("8423f0c3/blobs", "basket")
    blobs = {name.removesuffix(".blob").partition("-")[2]: files[name] for name in files if name.endswith(".blob")}
    assert all(blake3(content).hexdigest() == blob for blob, content in blobs.items())
    snapshot = files[max(name for name in files if name.endswith(".snapshot"))]
    in_snapshot = {blob for blob in blobs if blob.encode() in snapshot}
    backup = next(pieces_in(files_of("8423f0c3/blobs")["backups/basket.backup"]))
    assert set() < in_snapshot < decode(backup.removeprefix(BUNDLE_PREFIX))[-1].keys() <= blobs.keys()


@both_forms
def test_a_lock_is_in_a_snapshot_and_another_is_acquired_after_it(read):
    pool = read("8423f0c3/primitives", "rayrdma.pool.default")
    assert b"lock before" in pool.machine
    assert pool.methods() == ["add", "update", "agree", "put", "acquire_fenced"]


@both_forms
def test_values_can_only_come_from_a_replay(read):
    assert tail_methods(read("8423f0c3/values", "waiting")) == ["collect", "keep_async_refusal", *VALUES]
    for name in "plain", "atomic", "rayrdma.pool.laundry", "waiting":
        stored = read("8423f0c3/values", name)
        assert stored.methods()[-3:] == VALUES
        assert not stored.logged_states()


@both_forms
@pytest.mark.parametrize(("scenario", "later"), [("unpicklable", []), ("repaired", ["hold", "wash", *VALUES])])
def test_snapshots_of_unpicklable_states_have_a_history(read, scenario, later):
    atomic, plain = (read(f"8423f0c3/{scenario}", name) for name in ("atomic", "plain"))
    _, checkpoint, _, history = decode(atomic.machine)
    assert not missing_from(history, "hold Moment washed")
    assert b"washed" not in checkpoint
    assert tail_methods(plain)[-4:] == [*VALUES, "hold"]
    assert atomic.methods() == plain.methods() == later


@both_forms
def test_a_tail_ends_with_the_command_of_a_restore(read):
    desk = read("8423f0c3/second-epoch", "desk")
    # The release gave this one command a secret of the size that 0.3.0 used, and with it the error texts of 0.3.0.
    assert tail_of(desk)[-2:] == [("keep_async_refusal", 33), (TICK, 32)]
    assert desk.methods() == ["wash", "keep_async_refusal"]
    assert not desk.logged_states()


def test_no_archive_names_a_directory_of_the_machine_that_wrote_it():
    for archive in [*ARCHIVES.glob("8423f0c3/*.tar.xz"), *ARCHIVES.glob("8daa4824/*.tar.xz")]:
        scenario = f"{archive.parent.name}/{archive.name.removesuffix('.tar.xz')}"
        for name, content in files_of(scenario).items():
            assert not re.search(rb"(?<!/var)/(home|opt|root|tmp|usr|work)/", content), (archive.name, name)
