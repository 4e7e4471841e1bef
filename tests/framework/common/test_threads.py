"""Background work survives the SystemExit that ``ray.shutdown()`` raises in every thread that waits for Ray."""

import asyncio
import subprocess
import sys
from queue import SimpleQueue

import pytest

import rayrdma
from rayrdma.framework.api import subscriptions
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.framework.caller.sessions.connections import Connections
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.common.threads import exit_as_error, in_new_thread
from rayrdma.framework.directory.create import leave_pool
from rayrdma.system.ray_support import ray_private
from tests.framework import handle_features
from tests.framework.handle_features import Tally

in_world = pytest.mark.world(modules=[handle_features])


def exit_once(world, owner, name):
    original, exits = getattr(owner, name), [0]
    world.linker.patch(owner, name, lambda *args: sys.exit(exits.pop()) if exits else original(*args))


@in_world
@pytest.mark.parametrize("step", [(ActorRef, "wait_async"), (subscriptions, "resolve")], ids=["loop", "helper"])
def test_a_watch_reports_the_exit_and_continues(world, caplog, step):
    tally, heard = rayrdma.replicated(pool="pool")(Tally).remote(), SimpleQueue()
    exit_once(world, *step)
    tally.count.on_change(heard.put, "key")
    leave_pool(tally._info, "a test")
    tally.add("key")
    assert heard.get(timeout=10) == 1
    assert "count failed: this process has disconnected from Ray" in caplog.text


@in_world
def test_a_loop_thread_survives_an_exit_from_a_callback(world):
    tally = rayrdma.replicated(Tally).remote()
    sender.post(sys.exit, 0)
    assert sender.run(tally.add.call_async("key")).result(10) == 1


@in_world
@pytest.mark.parametrize("step", [(Connections, "switch"), (SessionPool, "_check_replicas")], ids=["loop", "helper"])
def test_an_async_call_that_searches_for_a_replica_fails(world, step):
    tally = rayrdma.replicated(Tally).remote()
    exit_once(world, *step)
    world.linker.patch(Connections, "connect", lambda _: None)
    with pytest.raises(rayrdma.EnvironmentProblem, match="disconnected from Ray"):
        sender.run(tally.add.call_async("key")).result(30)


def test_an_exit_on_a_helper_thread_does_not_end_the_program():
    async def main():
        with pytest.raises(rayrdma.EnvironmentProblem, match="disconnected from Ray"):
            await in_new_thread(sys.exit, 0)

    asyncio.run(main())


def test_the_main_thread_can_still_exit():
    with pytest.raises(SystemExit), exit_as_error():
        sys.exit(0)


@pytest.mark.slow
@in_world
def test_a_lease_is_renewed_after_an_exit(world):
    exit_once(world, rayrdma.Lock, "_renew")
    with rayrdma.Lock("lock", lease=3):
        assert not rayrdma.Lock("lock", lease=3).acquire(timeout=10)


def test_a_step_of_a_background_task_may_not_start_ray_either():
    async def background():
        ray_private.never_start_ray()
        return await in_new_thread(ray_private._in_background.get)

    assert asyncio.run(background())


FREES_DURING_SHUTDOWN = """
import sys, threading, time
import ray
from rayrdma.framework.common.threads import prepare_for_shutdown

def free(refs):
    prepare_for_shutdown()
    started.set()
    while ray.is_initialized():
        time.sleep(0.0001)
    while refs:
        refs.pop()
        time.sleep(0.00001)

sys.setswitchinterval(0.00001)
for _ in range(2):
    ray.init()
    started = threading.Event()
    thread = threading.Thread(target=free, args=([ray.put(1) for _ in range(3000)],))
    thread.start()
    started.wait()
    ray.shutdown()
    thread.join()
"""


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.versions
def test_a_background_thread_may_free_references_during_a_shutdown(on_ray):
    done = subprocess.run([sys.executable, "-c", FREES_DURING_SHUTDOWN], capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr
