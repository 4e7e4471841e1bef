"""The subprocess of `Mutant.search`. It imports the patched package, and prints the fields of a `Search` as JSON."""

import gc
import itertools
import json
import re
import sys
import time

from tests.simulation.configuration import draw, draw_dense
from tests.simulation.mutants.needs import NEEDS, cost
from tests.simulation.runner import run_seed

MISSING_NAME = re.compile("NameError|UnboundLocalError|AttributeError|ModuleNotFoundError|cannot import name")
SAMPLE_SEEDS = 2_000
"""The number of seeds from which a mutant's limit on the cost is derived."""
CHEAP_SHARE = 0.1
"""The share of the suitable seeds that are within that limit."""


def is_dense(seed):
    """Return whether the search uses the dense draw for a seed. It uses both draws, because each has its strengths."""
    return seed % 2 == 1


def configuration_of(seed):
    return draw_dense(seed) if is_dense(seed) else draw(seed)


def seeds_for(name, first_seed):
    """Yield the cheapest seeds that meet a mutant's needs, in ascending order. For an unlisted mutant, yield all.

    Running a seed takes seconds, whereas drawing its configuration takes less than a millisecond.
    """
    if name not in NEEDS:
        yield from itertools.count(first_seed)
        return
    is_suitable = NEEDS[name]
    sample = map(configuration_of, range(SAMPLE_SEEDS))
    costs = sorted(cost(configuration) for configuration in sample if is_suitable(configuration))
    max_cost = costs[int(CHEAP_SHARE * len(costs))]
    for seed in itertools.count(first_seed):
        configuration = configuration_of(seed)
        if is_suitable(configuration) and cost(configuration) <= max_cost:
            yield seed


def search(symptom, seeds, max_cpu_seconds):
    """Run seeds until one shows the symptom, or the CPU time is up. Exit if that seed has used a missing name."""
    started, unrelated = time.process_time(), []
    for seed in seeds:
        trace = []
        outcome = run_seed(seed, trace.append, dense=is_dense(seed))
        signature, cpu_seconds = outcome.signature, time.process_time() - started
        violation = signature if re.match(symptom, signature) else ""
        if violation or MISSING_NAME.search(signature):
            # A background job only logs its error, which may then look like a hang. The whole trace shows the cause.
            if line := next(filter(MISSING_NAME.search, [*outcome.report.splitlines(), *trace]), None):
                sys.exit(f"seed {seed} uses a missing name: {line}")
        elif signature:
            unrelated.append([seed, signature])
        if violation or cpu_seconds >= max_cpu_seconds:
            return {"seed": seed, "cpu_seconds": cpu_seconds, "violation": violation, "unrelated": unrelated}


if __name__ == "__main__":
    gc.freeze()  # the collection after each seed then skips the imported modules
    name, symptom, first_seed, max_cpu_seconds = sys.argv[1:]
    print(json.dumps(search(symptom, seeds_for(name, int(first_seed)), float(max_cpu_seconds))))
