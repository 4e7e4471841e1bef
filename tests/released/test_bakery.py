"""The storage and the backups that 1556f0b7 wrote open with every acknowledged call, and their workflows finish.

`store_bakery.py` and `store_mill.py` made the calls. Those labelled "before" are in the last snapshot, and those
labelled "after" follow it. A task's result says "early" if it ran then, and "late" if it runs in these tests.
The checks use only the public interface, so they must pass unchanged in every later version.
"""

import zlib

import pytest
import ray

import rayrdma

from .test_depot import MB, both_forms, pattern, wait_for_rows

PHASES = "before", "after"


@pytest.mark.python311
@both_forms
def test_frames_of_a_script(unpack, form):
    unpack("1556f0b7/frames", form)
    kiosk = rayrdma.get_actor("kiosk")
    assert kiosk.all() == ["before starts", "after starts"]
    kiosk.open()
    assert kiosk.all()[2:] == [
        *("before pays 7 at 0", "before pays 14 at 0", "before ends with a ticket: True"),
        *("after pays 7 at 1", "after pays 14 at 1", "after ends with a ticket: True"),
    ]


@pytest.mark.python311
@both_forms
def test_frames_of_a_package_and_of_asyncio(unpack, simulated_cluster, form):
    unpack("1556f0b7/frames", form)
    bakery = rayrdma.get_actor("bakery")
    assert bakery.all() == [
        *("call before starts", "task before starts", "before watches"),
        *("call after starts", "task after starts", "after watches"),
    ]
    bakery.log_state()  # this version can store the frames that it has loaded
    simulated_cluster.kill_leader(bakery)
    bakery.open()
    assert bakery.all()[6:] == [
        f"{name} {event}"
        for name in ("call before", "task before", "call after", "task after")
        for event in ("gets 1 loaf, baked early", "gets 2 bun", "ends")
    ]
    bakery.deliver("flour")
    bakery.deliver("salt")
    assert wait_for_rows(bakery, 20)[18:] == [
        "before saw [1, 2, 3, 'flour'] from 2",
        "after saw [1, 2, 3, 'salt'] from 5",
    ]


@pytest.mark.python311
@both_forms
def test_pending_calls(unpack, form):
    unpack("1556f0b7/calls", form)
    gate = rayrdma.get_actor("gate")
    caller = rayrdma.get_actor("caller")
    rows = wait_for_rows(caller, 6)
    assert rows[:2] == ["before, baked early", "after, baked early"]
    assert sorted(rows[2:]) == [
        *("slow after, baked late", "slow before, baked late"),
        *("slow once after, lost", "slow once before, lost"),
    ]
    gate.open()
    assert wait_for_rows(caller, 8)[6:] == ["before is in", "after is in"]
    assert gate.all() == [*PHASES]
    with pytest.raises(ray.exceptions.ActorDiedError):
        caller.weigh("flour")
    caller.create_scale()
    assert caller.weigh("flour") == 5


@pytest.mark.python311
@both_forms
def test_references(unpack, simulated_cluster, form):
    unpack("1556f0b7/references", form)
    for name in "pantry", "pooled-pantry":
        pantry = rayrdma.get_actor(name)
        simulated_cluster.advance(10)  # a pooled actor cannot return a pending reference
        for phase in PHASES:
            assert ray.get(pantry.get(phase)) == [
                *(f"given {phase}", f"put {phase}", f"{phase}, baked early"),
                *(f"slow {phase}, baked late", f"slow {phase}, baked late, baked late"),
            ]


@both_forms
def test_blobs(unpack, form):
    unpack("1556f0b7/blobs", form)
    pantry = rayrdma.get_actor("pantry")
    pantry.increase("array")
    assert pantry.checksums() == {
        "array": zlib.crc32(b"\2" + pattern(MB, 251)[1:]),
        "bytes": zlib.crc32(pattern(MB, 241)),
        "same bytes": zlib.crc32(pattern(MB, 241)),
        "reference": zlib.crc32(pattern(MB, 239)),
    }


@both_forms
def test_checksums_of_blob_ids_and_a_pool_with_old_and_new_blobs(unpack, simulated_cluster, form):
    unpack("1556f0b7/blob-ids", form)
    array, first, second, new = (zlib.crc32(pattern(MB // 3, period)) for period in (251, 241, 239, 233))
    silos = {name: rayrdma.get_actor(name) for name in ("asker", "answerer", "idle", "left", "right")}
    silos["right"].add(pattern(MB // 3, 233))
    simulated_cluster.advance(10)  # for a snapshot, in which the idle member still has its old blob
    simulated_cluster.restart()
    assert {name: silo.checksums() for name, silo in silos.items()} == {
        "asker": [first, first, second, first],
        "answerer": [first] * 4,
        "idle": [array],
        "left": [first, first, second, first],
        "right": [first, second, new],
    }


@both_forms
def test_a_logged_eviction_restarts_a_task_that_has_made_a_call(unpack, form):
    unpack("1556f0b7/eviction", form)
    cashier = rayrdma.get_actor("cashier")
    charge = "charge, baked early"
    assert cashier.all() == ["before", charge, *["filler"] * 11, charge, "after"]
    cashier.open()
    assert cashier.all()[15:] == ["first", "second"]


@both_forms
@pytest.mark.parametrize("release", ["b1d32aa9", "1556f0b7"])
@pytest.mark.parametrize("name", ["module-mill", pytest.param("script-mill", marks=pytest.mark.python311)])
def test_a_logged_upgrade_continues_waiting_tasks_in_the_new_code(unpack, name, release, form):
    unpack(f"{release}/upgrade", form)
    mill = rayrdma.get_actor(name)
    assert wait_for_rows(mill, 5) == [
        *("first code grinds wheat", "first code grinds rye"),
        *("second code grinds oats", "second code enters", "second code has rested"),
    ]
    mill.submit("barley")
    assert mill.all()[5:] == ["second code grinds barley"]
