"""The scheduler of background jobs, mostly in virtual time."""

import asyncio
import math
import multiprocessing
import random
import sys
import threading
import time
import weakref
from pathlib import Path

import pytest

from rayrdma.framework.common import scheduler
from rayrdma.framework.common.background_failures import failures
from rayrdma.framework.common.scheduler import MAX_IDLE_WORKERS, NEVER, Job
from tests.framework.primitives.test_interruptions import interrupted
from tests.leftovers import PATIENCE
from tests.testing.test_kernel import simulated


@pytest.fixture
def kernel():
    with simulated(0, sys.modules[__name__]) as kernel:
        yield kernel


def recording(kernel, interval_s=NEVER):
    """Return a job, and the list of the times at which it runs."""
    times = []
    return Job("actor", "job", lambda: times.append(round(kernel.now, 2)), interval_s), times


def workers(kernel):
    return len(kernel.process.fibers) - 1


@pytest.mark.world
def test_a_step_chooses_its_next_delay_or_gets_the_interval(kernel):
    times, delays = [], iter([5, None, 0, NEVER])
    Job("actor", "job", lambda: times.append(round(kernel.now)) or next(delays), 2).run_in(1)
    time.sleep(100)
    assert times == [1, 6, 8, 8]
    assert not workers(kernel)


@pytest.mark.world
def test_the_earliest_request_wins(kernel):
    job, times = recording(kernel)
    for seconds in 1e12, 3, 7:
        job.run_in(seconds)
        time.sleep(1)
    time.sleep(100)
    assert times == [4]


@pytest.mark.parametrize("error", [OSError("full"), SystemExit("full")])
@pytest.mark.world
def test_a_failure_is_listed_until_a_run_succeeds(kernel, error):
    def step():
        if kernel.now < 2.5:
            raise error

    (job := Job("actor", "job", step, 1)).run_in(0)
    time.sleep(2.5)
    assert (job.runs, failures("actor")) == (3, {"job": f"{type(error).__name__}: full"})
    time.sleep(1)
    assert not failures("actor")


@pytest.mark.world
def test_a_cancelled_job_is_withdrawn_and_released(kernel):
    (job := Job("actor", "job", Path("/dev/null/absent").stat, 3_600)).run_in(0)
    time.sleep(1)
    assert failures("actor")
    job.cancel()
    job.run_in(0)
    job = weakref.ref(job)
    time.sleep(0.1)
    assert (job(), failures("actor")) == (None, {})


@pytest.mark.world
def test_blocked_jobs_delay_no_other_and_their_workers_exit(kernel):
    job, times = recording(kernel, 1)
    job.run_in(1)
    for _ in range(200):
        Job("actor", "slow", lambda: time.sleep(4)).run_in(0.5)
    time.sleep(6.5)
    assert times == [1, 2, 3, 4, 5, 6]
    assert workers(kernel) == 1


@pytest.mark.parametrize("intervals", [(1,), (0.1, 0.25), (0.02, 0.25, 0.5, 1, 5, 30)])
@pytest.mark.world
def test_a_periodic_run_costs_one_wake_up(kernel, intervals):
    kernel.preemption = 0
    jobs = [Job("actor", "job", lambda: None, interval_s) for interval_s in intervals]
    for job in jobs:
        job.run_in(0)
    time.sleep(10)
    runs, switches = sum(job.runs for job in jobs), kernel.switches
    time.sleep(60)
    assert kernel.switches - switches <= 1.01 * (sum(job.runs for job in jobs) - runs) + 1
    assert workers(kernel) <= min(len(jobs), MAX_IDLE_WORKERS)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.world
def test_under_any_schedule_a_job_runs_on_time_and_never_overlaps_itself(seed):
    choose = random.Random(seed).choice
    with simulated(seed, sys.modules[__name__]) as kernel:
        due, running, wrong = [math.inf] * 8, set(), []

        def start(index):
            def step():
                if index in running or kernel.now > due[index] + 0.005:
                    wrong.append(index)
                due[index] = math.inf
                running.add(index)
                time.sleep(choose((0, 0, 0.1, 3)))
                running.remove(index)
                delay = choose((0, 0.1, 2, NEVER, NEVER))
                due[index] = max(kernel.now, min(due[index], kernel.now + delay))
                return delay

            return Job("actor", "job", step)

        jobs = list(map(start, range(len(due))))
        for _ in range(200):
            index, delay = choose(range(len(due))), choose((0, 0.1, 1, 5))
            due[index] = min(due[index], kernel.now + delay)
            jobs[index].run_in(delay)
            time.sleep(choose((0, 0, 0.1, 1)))
        time.sleep(1_000)
        assert (wrong, set(due), workers(kernel), failures("actor")) == ([], {math.inf}, 0, {})


@pytest.mark.parametrize("has_worker", [False, True])
def test_an_interrupted_request_blocks_no_later_one(monkeypatch, has_worker):
    step, was_interrupted = 0, True
    while was_interrupted:
        monkeypatch.setattr(scheduler, "_scheduler", scheduler._Scheduler())
        ran = threading.Semaphore(0)
        job = Job("actor", "job", ran.release)
        if has_worker:
            job.run_in(0)
            assert ran.acquire(timeout=PATIENCE)
        was_interrupted = interrupted(lambda job=job: job.run_in(0), step, KeyboardInterrupt)
        job.run_in(0)
        assert ran.acquire(timeout=PATIENCE)
        step += 1
    assert step > 3


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_forked_child_runs_only_the_jobs_that_it_requests():
    started, unblock, ran = threading.Event(), threading.Event(), threading.Event()
    Job("actor", "job", lambda: started.set() or unblock.wait() * NEVER).run_in(0)
    (job := Job("actor", "job", ran.set)).run_in(3_600)
    assert started.wait(PATIENCE)

    def child():
        assert not scheduler._scheduler._due
        job.run_in(0)
        assert ran.wait(PATIENCE)

    (process := multiprocessing.get_context("fork").Process(target=child)).start()
    process.join()
    unblock.set()
    job.cancel()
    assert (process.exitcode, ran.is_set()) == (0, False)


@pytest.mark.world
def test_a_job_runs_again_after_an_exception_that_ends_its_worker(kernel):
    times = []

    def step():
        times.append(round(kernel.now))
        if len(times) == 1:
            raise asyncio.CancelledError
        return NEVER

    Job("actor", "job", step, 2).run_in(1)
    time.sleep(10)
    assert times == [1, 3]
    assert isinstance(kernel.crashes.pop()[1], asyncio.CancelledError)
