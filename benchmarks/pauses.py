"""Measures filling, first calls and calls on a busy node, beside a plain actor: python -m benchmarks.pauses RECORDS

A plain actor and a replicated one go through the rows in order, and take turns in each. One caller uses ``.remote()``.

* Filling starts with the actor's first write, and adds 1,000 records per call.
* The first calls are those of four methods, and follow at once.
* For 50 calls a second, the caller sleeps for 20 ms after each call.
* Busy tasks are Ray's, one per core. Busy programs run at the caller's nice level, normally 0, whereas Ray runs the
  workers of both actors at 15.
"""

import argparse
import statistics
import time

import ray

import rayrdma
from benchmarks import tables
from benchmarks.harness import busy_programs, busy_tasks, running_replicas, stock_ray, take_for, time_call
from benchmarks.state_classes import Jobs
from benchmarks.states import fill, updates

CALL_INTERVAL_S = 0.02
ROUNDS, ROUND_S = 2, 2.5
HEADER = "", "Records", tables.RATIO, "Mean, ms", tables.LONGEST


def first_calls(actor, records):
    methods = actor.update, actor.rename, actor.tag, actor.has_status
    return [time_call(method, records // 2, "first") for method in methods]


def paced(calls):
    for duration in calls:
        yield duration
        time.sleep(CALL_INTERVAL_S)


def paced_rounds(actors, records):
    """Return the seconds of each actor's calls, made in alternating rounds."""
    calls = [paced(updates(actor, records)) for actor in actors]
    times = [[] for _ in actors]
    for _ in range(ROUNDS):
        for own_times, own_calls in zip(times, calls, strict=True):
            own_times += take_for(ROUND_S, own_calls)
    return times


def measure(records):
    """Yield each row's label, with the seconds of the plain actor's calls and those of the replicated actor's."""
    actors = ray.remote(Jobs).remote(), rayrdma.replicated(Jobs).remote()
    ray.get([actor.count.remote() for actor in actors])
    running_replicas(actors[1])
    # The plain actor goes first in both rows, so that it does not pay for the other's background work.
    fills, firsts = zip(*((fill(actor, records), first_calls(actor, records)) for actor in actors), strict=True)
    yield "Filling, 1,000 per call", fills
    yield "A method's first call", firsts
    yield "50 updates a second", paced_rounds(actors, records)
    with busy_tasks():
        yield "50 updates a second, beside busy tasks", paced_rounds(actors, records)
    with busy_programs():
        yield "A first call, beside busy programs", [[time_call(actor.untag, records // 2)] for actor in actors]
        yield "50 updates a second, beside busy programs", paced_rounds(actors, records)
    actors[1].stop()


def cells(plain_s, ours_s):
    means_ms = [statistics.fmean(times) * 1e3 for times in (ours_s, plain_s)]
    return means_ms[0] / means_ms[1], tables.pair(*means_ms), tables.pair(max(ours_s) * 1e3, max(plain_s) * 1e3)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("records", type=int, help="a multiple of 1,000")
    records = parser.parse_args().records
    with stock_ray():
        print(tables.table(HEADER, [(label, f"{records:,}", *cells(*times)) for label, times in measure(records)]))


if __name__ == "__main__":
    main()
