"""What the scripts share: a stock Ray, a timer, and load for the cores."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress

import psutil
import ray

from tests.leftovers import wait_for
from tests.machines.hosts import machines
from tests.ray_home import use_ray_home

CORES = len(os.sched_getaffinity(0))
LOAD_START_S = 2.0
"""The time in which the processes of a load start."""


def stock_ray():
    """Start Ray as a user does. `ray_session` would fork its workers, which makes every start look faster."""
    use_ray_home()
    return ray.init(address="local", log_to_driver=False, logging_level="error")


def stock_nodes():
    """Start three emulated nodes. Their workers get Ray's default nice level, which the tests override."""
    return machines(RAY_worker_niceness="15")


def seconds_of(function, *args):
    began = time.perf_counter()
    function(*args)
    return time.perf_counter() - began


def cpu_seconds():
    """Return the CPU time of this process and of each descendant, by pid. It includes their finished forks."""
    seconds, this = {}, psutil.Process()
    for process in this, *this.children(recursive=True):
        with suppress(psutil.Error):  # the process has just ended
            times = process.cpu_times()
            seconds[process.pid] = times.user + times.system + times.children_user + times.children_system
    return seconds


def time_call(method, *args):
    """Return the seconds of a ``.remote()`` call with its ``ray.get``."""
    return seconds_of(lambda: ray.get(method.remote(*args)))


def take_for(seconds, durations):
    """Return the durations that an iterator yields until it ends or the time is up. There is at least one."""
    taken, end = [], time.monotonic() + seconds
    for duration in durations:
        taken.append(duration)
        if time.monotonic() >= end:
            break
    return taken


def running_replicas(actor):
    """Wait until an actor is healthy, and return the status of its replicas. A large state has fewer of them."""

    def replicas_if_healthy():
        status = actor.status()
        return status.whole and all(status.replicas.values()) and list(status.replicas.values())

    return wait_for(replicas_if_healthy, "all replicas")


@ray.remote(num_cpus=0, max_retries=0)
def compute_forever():
    while True:
        pass


@contextmanager
def busy_tasks():
    """Keep every core busy with a Ray task, which has the same priority as an actor."""
    with ExitStack() as stack:
        for _ in range(CORES):
            stack.callback(ray.cancel, compute_forever.remote(), force=True)
        time.sleep(LOAD_START_S)
        yield


@contextmanager
def busy_programs():
    """Keep every core busy with a program at this process's priority, which is higher than that of Ray's workers."""
    # A program that outlived a killed script would distort all later measurements.
    command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-c", "while True: pass"]
    with ExitStack() as stack:
        for _ in range(CORES):
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        time.sleep(LOAD_START_S)
        yield
