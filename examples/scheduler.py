"""A job scheduler that finishes its Ray tasks across `kill -9` and a restart of Ray: python examples/scheduler.py

A job counts the words of three files, with one task for each. A task waits for its file, and the files arrive one by
one, so both failures interrupt the job. The example starts its own Ray twice, and leaves nothing behind.
"""

import asyncio
import os
import signal
import tempfile
import time
from pathlib import Path

import ray

import rayrdma


@ray.remote(num_cpus=0)
def count_words(path):
    while not path.exists():
        time.sleep(0.05)
    return len(path.read_text().split())


@rayrdma.replicated
class Scheduler:
    def __init__(self):
        self.jobs = {}
        self.finished = []

    async def submit(self, name, paths):
        self.jobs[name] = asyncio.create_task(self.run_job(paths))

    async def run_job(self, paths):
        counts = await asyncio.gather(*[self.run_task(path) for path in paths])
        return sum(counts)

    async def run_task(self, path):
        count = await count_words.remote(path)
        self.finished.append(path)
        return count

    async def result(self, name):
        return await asyncio.shield(self.jobs[name])  # a caller that gives up must not cancel the job

    @rayrdma.read
    def progress(self):
        return self.finished


def start_ray(directory):
    ray.init("local", include_dashboard=False, log_to_driver=False, logging_level="error", _temp_dir=directory)
    rayrdma.init(storage_path=f"{directory}/storage")


def deliver(scheduler, path, text):
    """Write a task's file, and wait until the scheduler has the task's result."""
    draft = path.with_suffix(".draft")
    draft.write_text(text)
    draft.rename(path)  # the task must not see half a file
    while path not in scheduler.progress():
        time.sleep(0.05)
    path.unlink()  # a task whose result is stored never runs again
    print(f"   {len(scheduler.progress())} of 3 tasks have finished")


with tempfile.TemporaryDirectory() as directory:
    paths = [Path(directory, f"part-{number}.txt") for number in range(3)]

    print("1. Start Ray and submit a job of 3 tasks.", flush=True)
    start_ray(directory)
    scheduler = Scheduler.options(name="scheduler").remote()  # only named actors are stored
    scheduler.submit("report", paths)
    deliver(scheduler, paths[0], "before any failure")

    print("2. Kill the leader with SIGKILL. Ray may report the dead worker.", flush=True)
    os.kill(scheduler.status().leader.pid, signal.SIGKILL)
    deliver(scheduler, paths[1], "after the kill")

    print("3. Shut Ray down, start a new one and look the scheduler up by name.", flush=True)
    ray.shutdown()
    start_ray(directory)
    scheduler = rayrdma.get_actor("scheduler")
    deliver(scheduler, paths[2], "after the restart")
    print(f"   words: {scheduler.result('report')}")

    scheduler.stop(delete=True)
    ray.shutdown()
