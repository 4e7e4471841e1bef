"""Ray's own idioms work unchanged: names, ``ray.kill``, ``current_actor``, and a caller that ends."""

import asyncio
import contextlib
import gc
import logging
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from unittest.mock import patch

import pytest
import ray
from ray.exceptions import GetTimeoutError, RayActorError, TaskCancelledError

import rayrdma
from rayrdma.framework.caller.remote import sender, worker_exit
from tests.leftovers import wait_for

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]


@pytest.fixture
def create():
    """Create actors of a class that is defined here, and stop them after the test."""
    handles = []

    def create(cls, *args, **options):
        handles.append(rayrdma.replicated(cls).options(**options).remote(*args))
        return handles[-1]

    yield create
    for handle in handles:
        handle.stop(delete=True)


def tally_class():
    class Tally:
        total = 0

        def add(self, kept=None):
            self.total, self.kept = self.total + 1, kept
            return self.total

        def count(self):
            return self.total

        def fetch(self):
            return self.kept

        def work(self, seconds):
            time.sleep(seconds)

        def export(self, path):
            import pyarrow

            with pyarrow.OSFile(path, "wb") as file:
                file.write(b"draft")

        def report(self):
            print("printed", flush=True)
            sys.stderr.write("written\n")
            logging.basicConfig(filename=os.devnull, force=True)
            logging.warning("logged")

    return Tally


@pytest.mark.versions
def test_a_process_without_rayrdma_finds_and_kills_a_named_actor(create):
    tally = create(tally_class(), name="attic::left", namespace="house")
    program = """
import ray
ray.init()
tally = ray.get_actor("attic::left", "house")
assert ray.get(tally.add.remote()) == 1
ray.kill(tally)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    with pytest.raises(RayActorError):
        tally.add()
    assert create(tally_class(), name="attic::left", namespace="house").add() == 1


def test_a_restarting_kill_of_what_ray_finds_fails_the_actor_over(create):
    tally = create(tally_class(), name="restarted")
    found = ray.get_actor("restarted")
    assert ray.get(found.add.remote()) == 1
    leader = tally.status().leader.pid
    ray.kill(found, no_restart=False)
    wait_for(lambda: not os.path.exists(f"/proc/{leader}"), "the leader's exit")
    assert ray.get(found.add.remote()) == 2


def test_tasks_get_or_create_an_actor_by_name():
    @ray.remote(num_cpus=0)
    def use(cls, killed):
        try:
            # Ray caches a name in each worker, until the news of its actor's death has arrived there.
            while (actor := ray.get_actor("tally", "race"))._actor_id == killed:
                time.sleep(0.01)
        except ValueError:
            try:
                actor = cls.options(name="tally", namespace="race", lifetime="detached").remote()
            except ValueError:
                actor = ray.get_actor("tally", "race")
        return ray.get(actor.add.remote())

    cls = rayrdma.replicated(tally_class())
    killed = None
    for _ in range(2):
        assert sorted(ray.get([use.remote(cls, killed) for _ in range(3)])) == [1, 2, 3]
        actor = ray.get_actor("tally", "race")
        killed = actor._actor_id
        ray.kill(actor)


def test_ray_kill_keeps_the_data_of_a_stored_actor(create, tmp_path):
    tally = create(tally_class(), name="stored", storage_path=tmp_path, flush_seconds=60)
    tally.add()
    leader = tally.status().leader.pid
    ray.kill(tally)
    with pytest.raises(ValueError, match="stored"):
        ray.get_actor("stored")
    wait_for(lambda: not os.path.exists(f"/proc/{leader}"), "the leader's exit")
    assert rayrdma.get_actor("stored", storage_path=tmp_path).add() == 2


@pytest.mark.versions
@pytest.mark.parametrize("pool", [None, "pool"])
def test_current_actor_is_the_actors_own_handle(pool):
    @rayrdma.replicated(pool=pool)
    class Child:
        def __init__(self):
            self.me, self.pings = ray.get_runtime_context().current_actor, 0

        def handles(self):
            rayrdma.send(self.me.ping)
            return self.me, ray.get_runtime_context().current_actor

        def ping(self):
            self.pings += 1
            return self.pings

    @ray.remote(num_cpus=0)
    class Parent:
        def create(self):
            return Child.remote()

    parent = Parent.remote()
    child = ray.get(parent.create.remote())
    try:
        from_constructor, from_method = child.handles()
        assert from_constructor == from_method == child
        wait_for(lambda: not child.status().messages.due, "the message")
        assert ray.get(from_method.ping.remote()) == 2
        assert not child.status().nondeterministic
    finally:
        ray.kill(child)
        ray.kill(parent)
        if pool:
            rayrdma.get_actor(child._info.log.name).stop(delete=True)


def test_a_handle_in_the_state_keeps_a_plain_actor_alive(create):
    tally, plain = create(tally_class()), ray.remote(num_cpus=0)(tally_class()).remote()
    ray.get(plain.add.remote())
    tally.add([plain])
    del plain
    gc.collect()
    time.sleep(1)
    (plain,) = tally.fetch()
    assert ray.get(plain.add.remote()) == 2
    ray.kill(plain)


@pytest.mark.versions
@pytest.mark.parametrize("is_on_another_node", [False, True])
def test_the_calls_of_a_task_are_executed_although_its_worker_exits(create, is_on_another_node):
    @ray.remote(max_calls=1, num_cpus=0)
    def report(tally):
        sender.EXIT_TIMEOUT_S = sender.UNSENT_EXIT_TIMEOUT_S = 0.1
        if is_on_another_node:
            patch.object(type(tally._info), "log_directory", side_effect=PermissionError).start()
        garbage = [ray.put(1)]
        garbage.append(garbage)
        collector = threading.Timer(1, gc.collect)  # frees the reference while the worker exits
        collector.daemon = True
        collector.start()
        tally.work.remote(3)
        for _ in range(100):
            tally.add.remote()

    tally = create(tally_class())
    ray.get(report.remote(tally))
    wait_for(lambda: tally.count() >= 100, "the calls")
    assert tally.count() == 100


@pytest.mark.versions
def test_the_calls_of_an_actor_are_executed_although_it_exits(create):
    @ray.remote(num_cpus=0)
    class Reporter:
        def report(self, tally):
            tally.work.remote(1)
            tally.add.remote(ray.put("kept"))
            ray.actor.exit_actor()

    tally = create(tally_class())
    with pytest.raises(RayActorError):
        ray.get(Reporter.remote().report.remote(tally))
    wait_for(lambda: tally.fetch() == "kept", "the call")


def test_ray_keeps_an_idle_worker_whose_calls_are_unanswered(create):
    @ray.remote(num_cpus=0)
    def report(tally):
        time.sleep(1)  # so that each task gets a worker, and most of those are surplus
        tally.work.remote(0.7)
        tally.add.remote(ray.put(None))
        time.sleep(0.5)
        return worker_exit.idle_guard._owned is not None

    tally = create(tally_class())
    assert all(ray.get([report.remote(tally) for _ in range(4)]))
    wait_for(lambda: tally.count() == 4, "the calls")


@pytest.mark.versions
def test_cancelling_a_caller_cancels_its_calls(create):
    class Jobs:
        takers = 0

        async def take(self):
            self.takers += 1
            try:
                await asyncio.Event().wait()
            finally:
                self.takers -= 1

        async def count(self):
            return self.takers

    @ray.remote(num_cpus=0)
    class Consumer:
        async def consume(self, jobs):
            await jobs.take.remote()

        async def give_up_waiting(self, jobs):
            self.call = jobs.take.remote()
            await asyncio.wait([asyncio.ensure_future(self.call)], timeout=0.1)

    @ray.remote(num_cpus=0)
    def submit_and_work(jobs):
        jobs.take.remote()
        while True:
            time.sleep(0.01)

    jobs, consumer = create(Jobs), Consumer.remote()
    ray.get(consumer.give_up_waiting.remote(jobs))  # this call must stay
    for caller in consumer.consume, submit_and_work:
        request = caller.remote(jobs)
        wait_for(lambda: jobs.count() == 2, "the call's start")
        ray.cancel(request)
        with pytest.raises(TaskCancelledError):
            ray.get(request)
        wait_for(lambda: jobs.count() == 1, "the cancellation")
    ray.kill(consumer)


def test_a_write_by_compiled_code_happens_only_on_the_leader(create):
    tally = create(tally_class())
    with tempfile.TemporaryDirectory() as directory:
        tally.export(f"{directory}/draft")
        os.remove(f"{directory}/draft")
        tally.report()
        wait_for(lambda: len({each.applied for each in tally.status().replicas.values()}) == 1, "the replays")
        assert not os.listdir(directory)
    assert tally.status().nondeterministic == {"Tally.export": "uses pyarrow.lib.OSFile"}


def test_timeouts_and_failovers_work_while_the_clock_is_frozen(create):
    tally = create(tally_class())
    leader = tally.status().leader.pid
    with patch("time.monotonic", lambda: 1.0), patch("time.perf_counter", lambda: 1.0):
        with pytest.raises(GetTimeoutError):
            ray.get(tally.work.remote(1), timeout=0.2)
        with pytest.raises(GetTimeoutError):
            tally.work.options(timeout=1.2)(1)
        assert tally.add() == 1
        os.kill(leader, 9)
        assert tally.add() == 2


def test_a_new_actor_replaces_the_silent_proxy_of_an_earlier_one(create):
    class Named:
        def __init__(self, label):
            self.label = label

        def get(self):
            return self.label

    old = create(Named, "old", name="silent", lifetime="detached")
    pid = ray.get(ray.get_actor("silent").__ray_call__.remote(lambda _: os.getpid()))
    os.kill(pid, signal.SIGSTOP)
    try:
        old._info.stop()  # as when its ttl expires, which leaves the proxy to exit by itself
        create(Named, "new", name="silent")
        assert ray.get(ray.get_actor("silent").get.remote(), timeout=60) == "new"
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
