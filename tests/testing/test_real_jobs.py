"""Real background jobs that earlier tests have left do not run inside a simulation."""

import time

from rayrdma.framework.common import scheduler
from rayrdma.framework.common.scheduler import Job
from rayrdma.testing.world.world import World
from tests.leftovers import wait_for


def test_a_real_job_is_suspended_during_a_simulation():
    real_sleep, job = time.sleep, Job("", "a test", lambda: None, 0.01)
    job.run_in(0)
    try:
        wait_for(lambda: job.runs, "the job to run")
        with World(0):
            runs = job.runs
            real_sleep(0.1)
            assert job.runs == runs
        wait_for(lambda: job.runs > runs, "the job to resume")
    finally:
        job.cancel()
    real = scheduler._scheduler
    wait_for(lambda: not (real._wake_times or real._running or real._requests), "the workers to exit")
