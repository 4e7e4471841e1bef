"""Live replicas under a wall clock that is set, and under pauses."""

from __future__ import annotations

import os
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial

import cloudpickle
import pytest
from ray.exceptions import ActorDiedError, GetTimeoutError

import rayrdma
from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.code.bundle import bundle_class
from rayrdma.framework.common.background_failures import failures
from rayrdma.framework.common.scheduler import Job
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.hosting.ttl import TTL_RETRY_DELAY_S, check_ttl
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.replica import clock as node_clock
from rayrdma.framework.replica.clock import elapsed_ns, synchronize
from rayrdma.framework.replica.runner import LocalReplica
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import NO_LIMIT, shape_for
from rayrdma.system.process.robust_mutex import RobustMutex
from tests.framework.core.consensus.test_clocks import DAY, SECOND, OneLease
from tests.framework.persistence.test_storing import log_of
from tests.leftovers import PATIENCE, wait_for


@pytest.fixture
def set_clock(monkeypatch):
    """Return a function that sets this process's wall clock to so many seconds from the true time."""
    true_ns, error = time.time_ns, [0]
    monkeypatch.setattr(time, "time_ns", lambda: true_ns() + error[0] * SECOND)
    monkeypatch.setattr(time, "time", lambda: time.time_ns() / SECOND)
    return partial(error.__setitem__, 0)


def lease_spec():
    first, code = cloudpickle.dumps(OneLease()), bundle_class(OneLease, {})
    return ActorSpec("OneLease", {}, first, 3, 3, shape_for(NO_LIMIT), ("here",), code=code, present=code)


@contextmanager
def serving(folder, spec):
    """Run a replica, and yield a function that calls it."""
    replica = LocalReplica(folder, spec, partial(folder.membership.claim_id, process=0))
    try:
        with closing(LogClient(LocalDialer(folder))) as client:
            session, numbers = client.ask(Open(os.urandom(8).hex())).session, iter(range(1, 1 << 30))

            def call(method, *args, timeout=PATIENCE):
                number = next(numbers)
                return unpack(client.ask(Command(session, number, number, method, pack(args)), timeout))

            yield call
    finally:
        replica.leave()


@pytest.mark.parametrize("step", [-DAY, DAY])
def test_a_replica_that_starts_after_a_clock_step_continues_the_log_time(set_clock, step):
    with log_of(spec := lease_spec()) as folder:
        with serving(folder, spec) as call:
            before = call("when")
            set_clock(step)
            assert before < call("when") < before + PATIENCE
        with serving(folder, spec) as call:
            assert before < call("when") < before + PATIENCE


@pytest.mark.slow
def test_a_replica_on_a_node_with_another_clock_adopts_the_leaders_time(monkeypatch):
    monkeypatch.setattr(node_clock, "SYNC_TIMEOUT_S", 0.5)
    clock = LogClock(lambda: time.time_ns() + DAY * SECOND, elapsed_ns)
    with log_of(spec := lease_spec()) as folder:
        Job("skewed", "clock", partial(synchronize, weakref.ref(clock), folder), 0.01).run_in(0)
        wait_for(lambda: failures("skewed"), "the missing leader to be reported")
        with serving(folder, spec):
            wait_for(lambda: not failures("skewed"), "the clock to be synchronized")
    assert abs(clock.read(0)[0] - time.time_ns()) < PATIENCE * SECOND


@pytest.mark.parametrize("step", [-DAY, DAY])
def test_the_wait_for_the_leaders_mutex_ignores_the_wall_clock(tmp_path, set_clock, step):
    mutex, held, done = RobustMutex.create(tmp_path / "mutex"), threading.Event(), threading.Event()
    (holder := threading.Thread(target=lambda: (mutex.hold(), held.set(), done.wait(PATIENCE)))).start()
    held.wait()
    set_clock(step)
    began = time.monotonic()
    outlived = mutex.wait_for_holder_death(0.05)
    done.set()
    holder.join()
    assert not outlived
    assert time.monotonic() > began + 0.04


@pytest.mark.slow
def test_an_actor_is_deleted_only_after_the_log_has_decided_its_expiry():
    stopped = threading.Event()
    with log_of(spec := lease_spec()) as folder, closing(LogClient(LocalDialer(folder))) as client:
        check = Job(spec.origin, "ttl", partial(check_ttl, 0.2, lambda: client, stopped.set), TTL_RETRY_DELAY_S)
        try:
            with serving(folder, spec) as call:
                call("grant", 1.0)
                check.run_in(0)
                assert not stopped.wait(0.5), "a lease is held"
                assert stopped.wait(PATIENCE)
                with pytest.raises(GetTimeoutError):
                    call("when", timeout=0.3)
        finally:
            check.cancel()


@pytest.mark.parametrize("pool_name", ["paused", None])
def test_a_pause_of_all_replicas_ends_no_lease_and_no_ttl(clean_world, pool_name):
    election = rayrdma.Election("paused head", lease=3, ttl=3, pool=pool_name)
    election.campaign("me")
    kernel, actor, done = clean_world.kernel, rayrdma.get_actor("paused head"), threading.Event()

    def watch():
        while not done.wait(0.1):
            assert election.leader() == "me"

    with ThreadPoolExecutor() as threads:
        watcher = threads.submit(watch)
        try:
            wait_for(lambda: actor.status().whole, "all replicas")
            replicas = [kernel.processes[replica.pid] for replica in actor.status().replicas.values()]
            try:
                for replica in replicas:
                    kernel.pause(replica)
                time.sleep(4)  # the fault itself
            finally:
                for replica in replicas:
                    kernel.resume(replica)
            assert election.leader() == "me"
        finally:
            done.set()
        watcher.result()
    election.resign()
    wait_for(lambda: is_gone("paused head"), "the ttl to end")
    with pytest.raises(ActorDiedError):
        election.leader()


def is_gone(name):
    try:
        rayrdma.get_actor(name)
    except (ValueError, ActorDiedError):
        return True
    return False
