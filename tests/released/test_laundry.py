"""The storage and the backups of 8423f0c3 and 8daa4824 open with every acknowledged call, and workflows finish.

`store_laundry.py` made the calls. Those labelled "before" are in the last snapshot, and those labelled "after" follow
it. A step's result says "early" if it ran then, and "late" if it runs in these tests.
The checks use only the public interface, so they must pass unchanged in every later version.
"""

import json
import zlib

import pytest

import rayrdma

from .depot_files import files_of
from .test_bakery import PHASES
from .test_depot import MB, TIMEOUT_S, both_forms, pattern, wait_for_rows

pytestmark = [pytest.mark.sampled, pytest.mark.parametrize("release", ["8423f0c3", "8daa4824"])]


def acknowledged(release, scenario):
    """Return the values that the release returned when it wrote a scenario."""
    return json.loads(files_of(f"{release}/{scenario}")["acknowledged.json"])


def result_of(actor, call_id):
    return rayrdma.call_result(actor, call_id, timeout=TIMEOUT_S)


def check_rows_and_rollback(actor, rows, is_atomic):
    assert actor.all() == rows
    with pytest.raises(Exception, match="on purpose"):
        actor.fail()
    assert actor.all() == (rows if is_atomic else [*rows, "rolled back"])


@pytest.mark.python311
@both_forms
@pytest.mark.parametrize("name", ["tail", "frames"])
def test_only_pending_steps_run_again(unpack, release, name, form):
    unpack(f"{release}/steps", form)
    laundry = rayrdma.get_actor(name)
    rows = wait_for_rows(laundry, 16)
    assert rows[:12] == [
        f"{item}, {treatment} early"
        for item in ("before", "failed: torn before", "after", "failed: torn after")
        for treatment in ("washed", "dried", "washed")
    ]
    assert sorted(rows[12:]) == [
        *("slow after, dried late", "slow after, washed late"),
        *("slow before, dried late", "slow before, washed late"),
    ]
    assert laundry.clean("new") == ("new, washed late, dried late", 17)


@pytest.mark.python311
@both_forms
def test_call_ids(unpack, release, simulated_cluster, form):
    unpack(f"{release}/call-ids", form)
    desk = rayrdma.get_actor("desk")
    simulated_cluster.advance(5)  # for the results that were kept only for a day to expire
    assert {call.id: call.state for call in rayrdma.list_calls(desk)} == {
        f"{state} {phase}": state for state in ("finished", "failed", "waiting", "cancelled") for phase in PHASES
    }
    desk.open()
    for phase, position in ("before", 1), ("after", 6):
        repeat = desk.clean.options(call_id=f"finished {phase}")
        assert repeat(phase) == (f"{phase}, washed early, dried early", position)
        with pytest.raises(rayrdma.UsageError):
            repeat("another argument")
        with pytest.raises(Exception, match=f"torn {phase}, washed early"):
            result_of(desk, f"failed {phase}")
        assert "in clean" in rayrdma.describe_call(desk, f"failed {phase}").traceback
        with pytest.raises(rayrdma.CallCancelled):
            result_of(desk, f"cancelled {phase}")
        assert result_of(desk, f"waiting {phase}") == (f"waiting {phase}", position + 3)
    assert len(desk.all()) == 10


@pytest.mark.python311
@both_forms
@pytest.mark.parametrize("name", ["upgraded-before", "upgraded-after"])
def test_workflows_finish_in_their_old_code(unpack, release, simulated_cluster, name, form):
    unpack(f"{release}/upgrade", form)
    press = rayrdma.get_actor(name)
    press.log_state()  # this version can store the old code that it has loaded
    simulated_cluster.kill_leader(press)
    press.submit("cloth")
    assert press.all() == ["old loop folds towel", "new loop folds sheet", "new loop folds cloth"]
    assert [functions["Press.order"] for functions in press.status().tasks.older_code.values()] == [2]
    press.open()
    assert [result_of(press, item) for item in ("shirt", "slow coat", "scarf")] == [
        ("shirt, dried early", "old workflow", "new helper"),
        ("slow coat, dried late", "old workflow", "new helper"),
        ("scarf, dried early", "new workflow", "new helper"),
    ]


@both_forms
def test_blobs(unpack, release, form):
    unpack(f"{release}/blobs", form)
    basket = rayrdma.get_actor("basket")
    basket.increase("array")
    assert basket.checksums() == {
        "array": zlib.crc32(b"\2" + pattern(MB, 251)[1:]),
        "bytes": zlib.crc32(pattern(MB, 241)),
        "same bytes": zlib.crc32(pattern(MB, 241)),
        "reference": zlib.crc32(pattern(MB, 239)),
        "step": zlib.crc32(pattern(MB, 241)[::-1]),
    }


@both_forms
def test_primitives(unpack, release, form):
    unpack(f"{release}/primitives", form)
    locks = {phase: rayrdma.Lock(f"lock {phase}", lease=30) for phase in PHASES}
    assert [lock.locked() for lock in locks.values()] == [True, True]  # an outage does not count against a lease
    for phase, token in acknowledged(release, "primitives").items():
        assert locks[phase].acquire(timeout=TIMEOUT_S) > token
        locks[phase].release()
    count, plans, jobs = rayrdma.Counter("count"), rayrdma.Agreement("plans"), rayrdma.Queue(name="jobs")
    assert [count.add(5, once=key) for key in (*PHASES, "new")] == [5, 10, 15]
    assert dict(rayrdma.Dict("settings")) == {"before": {"rate": 0.5}, "after": {"rate": 0.5}}
    assert [plans.agree(key, "other") for key in PHASES] == ["plan before", "plan after"]
    assert (jobs.get_nowait_batch(2), jobs.empty()) == ([*PHASES], True)


@both_forms
@pytest.mark.parametrize("name", ["waiting", "plain", "atomic", "pooled"])
def test_random_values_times_and_error_texts_are_replayed(unpack, release, name, form):
    unpack(f"{release}/values", form)
    check_rows_and_rollback(
        rayrdma.get_actor(name), acknowledged(release, "values")[name], name in ("atomic", "pooled")
    )


@both_forms
@pytest.mark.parametrize("name", ["atomic", "plain"])
@pytest.mark.parametrize("scenario", [pytest.param("unpicklable", marks=pytest.mark.python311), "repaired"])
def test_an_unpicklable_state_is_rebuilt_from_its_history(unpack, release, scenario, name, form):
    unpack(f"{release}/{scenario}", form)
    actor = rayrdma.get_actor(name)
    actor.hold(is_picklable=True)
    check_rows_and_rollback(actor, acknowledged(release, scenario)[name], name == "atomic")


@both_forms
def test_the_command_of_an_earlier_restore_is_replayed(unpack, release, simulated_cluster, form):
    unpack(f"{release}/second-epoch", form)
    desk = rayrdma.get_actor("desk")
    assert desk.all() == acknowledged(release, "second-epoch")
    simulated_cluster.restart()  # this version has stored the release's tail again
    assert desk.all() == acknowledged(release, "second-epoch")
    desk.open()
    assert result_of(desk, "shirt") == ("shirt", 1)
