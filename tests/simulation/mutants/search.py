"""The subprocess of `Mutant.search`. It imports the patched package, and prints the fields of a `Search` as JSON."""

import gc
import itertools
import json
import re
import sys
import time

from tests.simulation.runner import run_seed

MISSING_NAME = re.compile("NameError|UnboundLocalError|AttributeError|ModuleNotFoundError|cannot import name")


def is_dense(seed):
    """Return whether the search uses the dense draw for a seed. It alternates, because each draw has its strengths."""
    return seed % 2 == 1


def search(symptom, first_seed, max_cpu_seconds):
    """Run seeds until one shows the symptom, or the CPU time is up. Exit if that seed has used a missing name."""
    started, unrelated = time.process_time(), []
    for seed in itertools.count(first_seed):
        signature, cpu_seconds = run_seed(seed, dense=is_dense(seed)).signature, time.process_time() - started
        violation = signature if re.match(symptom, signature) else ""
        if violation or MISSING_NAME.search(signature):
            # A background job only logs its error, which may then look like a hang. The whole trace shows the cause.
            trace = []
            report = run_seed(seed, trace.append, dense=is_dense(seed)).report
            if line := next(filter(MISSING_NAME.search, [*report.splitlines(), *trace]), None):
                sys.exit(f"seed {seed} uses a missing name: {line}")
        elif signature:
            unrelated.append([seed, signature])
        if violation or cpu_seconds >= max_cpu_seconds:
            return {"seed": seed, "cpu_seconds": cpu_seconds, "violation": violation, "unrelated": unrelated}


if __name__ == "__main__":
    gc.freeze()  # the collection after each seed then skips the imported modules
    print(json.dumps(search(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))))
