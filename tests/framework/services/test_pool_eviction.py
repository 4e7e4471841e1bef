"""An object that never ends, ends its process or grows gets processes of its own, and its calls follow it there."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from queue import SimpleQueue

import pytest
import ray

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.caller.refs.actor_ref import find_running_actor
from rayrdma.framework.core.pools.member_table import MAX_MEMBER_BYTES
from rayrdma.framework.replica.watchdog import PoolWatchdog, SharedMarkers
from tests.framework.bank import Account
from tests.leftovers import wait_for
from tests.simulated import restart_cluster

live = pytest.mark.live


def moved(neighbour, name):
    """Why an object has left, as soon as it has its own processes. Its neighbour answers all the while."""

    def why():
        neighbour.put(1)
        told = find_running_actor(neighbour.status().pool).status().objects.moved.get(name, "")
        return ";" not in told and told

    return wait_for(why, f"{name} to move")


@pytest.mark.slow
@live
def test_calls_follow_an_object_that_never_ends_once_and_in_their_order(on_ray, tmp_path, capfd):
    neighbour, slow = Account.remote(), Account.options(name="slow", call_deadline=0.4).remote()
    again, told = rayrdma.get_actor("slow"), SimpleQueue()
    stop = slow.get.on_change(told.put)

    async def later():
        return await asyncio.gather(*(again.keep.call_async(1) for _ in range(5)))

    answers = [slow.put.remote(1), slow.wait_for.remote(tmp_path / "go"), *(slow.put.remote(1) for _ in range(5))]
    wait_for(lambda: find_running_actor(neighbour.status().pool).status().objects.moved, "the move to begin")
    with ThreadPoolExecutor() as threads:
        in_loop = threads.submit(asyncio.run, later())
        try:
            assert moved(neighbour, "slow") == "wait_for did not return within 0.4 s"
            assert ray.get(neighbour.get.remote()) > 0
        finally:
            (tmp_path / "go").touch()
        assert (ray.get(answers), in_loop.result()) == ([*range(1, 8)], [*range(1, 6)])
    wait_for(lambda: told.get() == 7, "on_change to follow")
    stop()
    with pytest.raises(rayrdma.UsageError, match="'slow' is not in the pool of this transaction"):
        neighbour.pay(slow, 1)
    neighbour.send(slow, 1)
    wait_for(lambda: slow.get() == 8, "a message to follow")
    assert main(["status"]) == 0
    assert "moved 'slow': wait_for did not return within 0.4 s" in " ".join(capfd.readouterr().out.split())
    for each in slow, neighbour:
        each.stop(delete=True)


@pytest.mark.slow
def test_an_object_that_kills_whoever_holds_it_keeps_its_state_and_kills_its_own(clean_world, tmp_path):
    stored = Account.options(storage_path=tmp_path)
    neighbour, killer = (stored.options(name=name).remote(5) for name in ("neighbour", "killer"))
    killer.put(1)
    refused = partial(pytest.raises, rayrdma.UsageError)
    with refused(
        match=r"^Account\.call of 'neighbour' was aborted and changed nothing, because it crashed its process twice"
    ):
        neighbour.call.options(timeout=30)(killer.die_without, tmp_path / "mended")
    assert moved(neighbour, "killer") == "die_without crashed its process twice"
    assert neighbour.status().pool, "it is not the neighbour's fault"
    with refused(match=r"^Account\.die_without was aborted and changed nothing, because it crashed its process twice"):
        killer.die_without.options(timeout=30)(tmp_path / "mended")
    assert killer.put(1) == 7
    money = neighbour.get()
    restart_cluster(clean_world)
    again = [rayrdma.get_actor(name, storage_path=tmp_path) for name in ("neighbour", "killer")]
    assert [each.get() for each in again] == [money, 7]
    for each in again:
        each.stop(delete=True)


@pytest.mark.slow
def test_a_queue_that_grows_takes_who_waits_along_and_outlives_who_has_moved_it(clean_world):
    jobs, neighbour = rayrdma.Queue(1, name="jobs"), rayrdma.Counter()
    large = bytes(MAX_MEMBER_BYTES // 2)
    jobs.put(large)
    with ThreadPoolExecutor() as threads:
        waiting = [threads.submit(jobs.put, large + large)]
        wait_for(lambda: not jobs._actor.status().pool, "it to move")
        for handle in neighbour._actor, jobs._actor:  # the first one has started the second one
            os.kill(wait_for(lambda handle=handle: handle.status().leader, "a leader").pid, signal.SIGKILL)
        assert [len(jobs.get()), len(jobs.get()), waiting[0].result()] == [
            MAX_MEMBER_BYTES // 2,
            MAX_MEMBER_BYTES,
            None,
        ]
    wait_for(lambda: jobs._actor.status().replicas.get("jobs"), "its manager to be back")
    assert jobs._actor.status().moved == "it has grown to more than 4 MB"
    for each in jobs, neighbour:
        each.stop(delete=True)


def die_in(folder, method, arguments):
    if (child := os.fork()) == 0:
        SharedMarkers(folder).start_call("0" * 16, method, 1.0, arguments)
        os._exit(0)
    os.waitpid(child, 0)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_only_two_deaths_in_one_call_make_a_suspect(tmp_path):
    die_in(tmp_path, "divide", b"by 0")
    notes = SharedMarkers(tmp_path)
    for arguments in b"by 0", b"by 1":  # the first one shows that somebody else has killed the process
        notes.start_call("0" * 16, "divide", 1.0, arguments)
        notes.end_call()
        die_in(tmp_path, "divide", b"by 0")
        notes.refresh_suspects()
        assert notes.suspects == ({} if arguments == b"by 0" else {"0" * 16: "divide crashed its process twice"})


@pytest.mark.slow
@live
def test_a_process_that_takes_note_after_note_is_not_killed(tmp_path):
    """Half of a note once looked like one whose time was over."""
    program = (
        "import pathlib, sys; from rayrdma.framework.replica.watchdog import SharedMarkers\n"
        "notes = SharedMarkers(pathlib.Path(sys.argv[1]))\n"
        "for _ in range(500_000): notes.start_call('0' * 16, 'add', 1e9); notes.end_call()"
    )
    (folder := tmp_path / "log").mkdir()
    watchdog = PoolWatchdog(folder)
    watchdog._interval_s = 0.0
    assert subprocess.run([sys.executable, "-c", program, folder]).returncode == 0
    shutil.rmtree(folder)
