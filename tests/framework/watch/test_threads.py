"""Rule E8 on the threads that work for a method."""

import logging
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from unittest.mock import Mock, patch

import pytest

import rayrdma
from rayrdma.framework.code import stray_threads
from rayrdma.testing import SimulatedCluster

pytestmark = [pytest.mark.world, pytest.mark.versions]
results, rates, per_thread = {}, {1: 10, 2: 20}, threading.local()


@cache
def shared_pool():
    return ThreadPoolExecutor(1)


def store(key):
    results[key] = key


def work(key):
    store(key)


def look_up(key):
    per_thread.calls = getattr(per_thread, "calls", 0) + 1
    return rates[key]


def on_thread(function, *args):
    thread = threading.Thread(target=function, args=args)
    thread.start()
    thread.join()


def count_results():
    return len(results)


@rayrdma.step
def work_in_step():
    on_thread(work, 1)


class Shipper(logging.Handler):
    def emit(self, record):
        on_thread(work, 1)


class Fetcher:
    def threaded(self):
        on_thread(work, 1)

    def nested(self):
        on_thread(on_thread, work, 1)

    def pooled(self):
        with ThreadPoolExecutor(4) as pool:
            [*pool.map(work, range(20))]

    def initialized(self):
        with ThreadPoolExecutor(1, initializer=work, initargs=(1,)) as pool:
            pool.submit(int).result()

    def older_pool(self):
        shared_pool().submit(work, 1).result()

    def start_pool(self):
        shared_pool().submit(int).result()

    def stop_pool(self):
        shared_pool().shutdown()
        shared_pool.cache_clear()

    def both(self):
        store(0)
        self.pooled()
        store(-1)

    def add_rates(self):
        with ThreadPoolExecutor(2, initializer=look_up, initargs=(1,)) as pool:
            return sum(pool.map(look_up, [1, 2, 1]))

    def count_on_own_thread(self):
        look_up(1)

    def stepping(self):
        work_in_step()

    def logging(self):
        Shipper().handle(logging.makeLogRecord({}))

    def count(self):
        return count_results()


@pytest.mark.parametrize("method", ["threaded", "nested", "pooled", "initialized", "older_pool", "both"])
def test_a_change_on_a_thread_is_refused_and_undone(method):
    with patch.dict(globals(), results={}), SimulatedCluster():
        actor = rayrdma.replicated(Fetcher).remote()
        actor.start_pool()
        try:
            for _ in range(3):
                with pytest.raises(rayrdma.UsageError, match="changes the global results"):
                    getattr(actor, method)()
        finally:
            actor.stop_pool()
        assert actor.count() == 0


def test_a_thread_may_read_a_global_and_keep_values_of_its_own():
    with SimulatedCluster():
        actor = rayrdma.replicated(Fetcher).remote()
        assert [actor.add_rates() for _ in range(3)] == [40] * 3
        with pytest.raises(rayrdma.UsageError, match="changes the global per_thread"):
            actor.count_on_own_thread()


@pytest.mark.parametrize("method", ["stepping", "logging"])
def test_the_threads_of_a_step_or_a_logger_may_change_a_global(method):
    with patch.dict(globals(), results={}), SimulatedCluster():
        try:
            getattr(rayrdma.replicated(Fetcher).remote(), method)()
        except rayrdma.UsageError as error:
            pytest.fail(str(error))


def test_work_that_an_idle_thread_has_yet_to_pick_up_is_found():
    """From Python 3.13 on, a queue hands such work over in C, where neither the queue nor the thread's stack has it."""
    instance, interval = Mock(), sys.getswitchinterval()
    stray_threads.install_thread_guard()
    with ThreadPoolExecutor(1) as executor:
        worker = executor.submit(threading.current_thread).result()
        time.sleep(0.05)  # until it waits for work
        sys.setswitchinterval(60)  # so that it cannot run
        try:
            with patch.object(stray_threads, "current_context"):
                executor.submit(id, instance)
            assert stray_threads._refers_to(worker, {id(instance)})
        finally:
            sys.setswitchinterval(interval)
