"""Run seeds of the workload: ``python -m tests.simulation --seconds 60 --workers 2``."""

import argparse
import gc
import itertools
import multiprocessing
import random
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from functools import partial

from tests.simulation.recoveries import PATHS
from tests.simulation.runner import run_seed


def outcomes(run, seeds, seconds, workers):
    """Yield the outcome of each seed, and start no more seeds after ``seconds``."""
    deadline = time.monotonic() + seconds
    seeds = itertools.takewhile(lambda _: time.monotonic() < deadline, seeds)
    if workers == 1:
        yield from map(run, seeds)
        return
    with ProcessPoolExecutor(workers, multiprocessing.get_context("spawn")) as executor:
        running = set()
        # No seed waits in the executor's queue, because that one would still be run after Ctrl-C.
        while running := running | {
            executor.submit(run, seed) for seed in itertools.islice(seeds, workers - len(running))
        }:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            yield from (future.result() for future in done)


def print_recoveries(finished):
    """Print how often the seeds have taken each recovery path, and return the paths that none has taken."""
    times = sum((outcome.recoveries for outcome in finished), Counter())
    seeds = Counter(name for outcome in finished for name in outcome.recoveries)
    print(f"{'times':>8} {'seeds':>6}  recovery path")
    for name in sorted(PATHS, key=seeds.__getitem__, reverse=True):
        print(f"{times[name]:8} {seeds[name]:6}  {name}")
    missed = [name for name in PATHS if not times[name]]
    if missed:
        print(f"{len(missed)} recovery paths were never taken; run more seeds, or extend the workload to reach them")
    return missed


def print_speed(finished):
    operations = sum(outcome.operations for outcome in finished)
    cpu_seconds = sum(outcome.cpu_seconds for outcome in finished)
    if cpu_seconds:
        print(f"{operations} operations in {cpu_seconds:.0f} s of CPU, {operations / cpu_seconds:.0f} per second")


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seconds", type=float, default=60.0, help="for how long to start seeds (default: 60)")
    parser.add_argument("--workers", type=int, default=1, help="how many processes run seeds (default: 1)")
    parser.add_argument("--seed", type=int, help="run only this seed")
    parser.add_argument("--first", type=int, help="the first of consecutive seeds (default: a random one)")
    parser.add_argument("--dense", action="store_true", help="make few calls, and aim many faults at recoveries")
    parser.add_argument("--all-paths", action="store_true", help="count each recovery path; fail if one is never taken")
    parser.add_argument("--exit-first", action="store_true", help="stop at the first failure")
    parser.add_argument("--verbose", action="store_true", help="print each seed's result; with --seed, its whole trace")
    options = parser.parse_args(arguments)

    run = partial(run_seed, dense=options.dense)
    if options.seed is not None:
        first, results = options.seed, [run(options.seed, print if options.verbose else None)]
    else:
        first = random.randrange(10**9) if options.first is None else options.first
        results = outcomes(run, itertools.count(first), options.seconds, options.workers)
    finished, failures = [], defaultdict(list)
    for outcome in results:
        finished.append(outcome)
        if outcome.signature and outcome.signature not in failures:
            print(outcome.report, end="\n\n", flush=True)
        if options.verbose or options.seed is not None:
            print(outcome.summary, flush=True)
        if outcome.signature:
            failures[outcome.signature].append(outcome.seed)
            if options.exit_first:
                break
    missed_paths = print_recoveries(finished) if options.all_paths else []
    print_speed(finished)
    for signature, seeds in sorted(failures.items(), key=lambda item: -len(item[1])):
        print(f"{len(seeds):5} x {signature}: seeds {' '.join(map(str, sorted(seeds)[:8]))}")
    print(f"{len(finished)} seeds from {first}, {sum(map(len, failures.values()))} failed")
    return int(bool(failures or missed_paths))


if __name__ == "__main__":
    gc.freeze()  # the collection after each seed then skips the imported modules
    sys.exit(main())
