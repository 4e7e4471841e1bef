"""The subprocess that runs seeds on a mutated package. It prints a line of JSON for each, up to a violation."""

import gc
import json
import signal
import sys
import time

from tests.simulation.mutants.search import is_dense
from tests.simulation.runner import run_seed


def run_seeds(max_cpu_seconds, limits):
    """Run seeds until the CPU time is up. ``limits`` has each seed with the CPU time after which it counts as hung."""
    deadline = time.process_time() + max_cpu_seconds
    for seed, hang_s in limits:
        signal.setitimer(signal.ITIMER_PROF, hang_s)  # the default action ends this process
        outcome = run_seed(seed, dense=is_dense(seed))
        print(json.dumps(["seed", outcome.signature, outcome.digest]), flush=True)
        if outcome.signature or time.process_time() > deadline:
            return


if __name__ == "__main__":
    gc.freeze()  # the collection after each seed then skips the imported modules
    run_seeds(float(sys.argv[1]), json.loads(sys.argv[2]))
