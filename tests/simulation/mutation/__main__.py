"""Try one-line mutants, drawn at random from the framework's lines that the workload executes."""

import argparse
import json
import multiprocessing
import os
import random
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path

from tests.simulation.mutants.mutant import ROOT
from tests.simulation.mutation.operators import Change, changes_in
from tests.simulation.mutation.survey import SeedSurvey, survey
from tests.simulation.mutation.trial import BY_TESTS, BY_WORKLOAD, SURVIVED, try_mutant


def draw_changes(surveys, count, rng):
    """Return changes to different lines. Each executed line that can be changed is equally likely."""
    executed = {}
    for each in surveys:
        for path, numbers in each.lines.items():
            executed.setdefault(path, set()).update(numbers)
    lines = []
    for path in sorted(executed):
        changes = changes_in(path, (ROOT / path).read_text("utf-8"))
        lines += [changes[number] for number in sorted(executed[path] & changes.keys())]
    return [rng.choice(line) for line in rng.sample(lines, min(count, len(lines)))]


def seeds_for(change, surveys):
    """Return the surveys of the seeds that execute a changed line, the most promising first.

    Those add the most lines of the changed package for their CPU time. The cheapest seeds alone would all be trivial.
    """
    package = change.path.rpartition("/")[0]
    found = [each for each in surveys if change.number in each.lines.get(change.path, ())]
    new_lines = {
        each.seed: {(path, number) for path in each.lines if path.startswith(package) for number in each.lines[path]}
        for each in found
    }
    ordered = []
    while found:
        best = max(found, key=lambda each: (1 + len(new_lines[each.seed])) / each.cpu_seconds)
        ordered.append(best)
        found.remove(best)
        new_lines = {each.seed: new_lines[each.seed] - new_lines[best.seed] for each in found}
    return ordered


def load_or_survey(path, count, workers):
    """Return the surveys in a file. If there is no such file, survey ``count`` seeds and write it."""
    if path is not None and path.exists():
        return [SeedSurvey(**each) for each in json.loads(path.read_text("utf-8"))]
    with ProcessPoolExecutor(workers, multiprocessing.get_context("spawn")) as executor:
        surveys = list(executor.map(survey, range(count)))
    if path is not None:
        path.write_text(json.dumps([*map(asdict, surveys)]), "utf-8")
    return surveys


def load_survivors(path):
    """Return the changes in a file of survivors, except those whose line has moved or changed."""
    changes = []
    for change in (Change(**each) for each in json.loads(path.read_text("utf-8"))):
        try:
            change.apply((ROOT / change.path).read_text("utf-8"))
        except ValueError as error:
            print(f"left out: {error}")
        else:
            changes.append(change)
    return changes


def parse_arguments(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutation", description=__doc__)
    parser.add_argument("--count", type=int, default=60, help="how many mutants to draw (default: 60)")
    parser.add_argument("--draw", type=int, help="the seed of the draw (default: a random one)")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to survey (default: 100)")
    parser.add_argument("--seconds", type=float, default=20, help="the workload's CPU time per mutant (default: 20)")
    parser.add_argument("--test-seconds", type=float, default=40, help="the tests' time per mutant (default: 40)")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="parallel trials (default: one per core)")
    parser.add_argument("--survey", type=Path, help="keep the survey in this file; delete it after a change of code")
    parser.add_argument("--survivors", type=Path, help="write the survivors to this file")
    parser.add_argument("--again", type=Path, help="try the mutants in a file of survivors, instead of drawing any")
    options = parser.parse_args(arguments)
    if min(options.count, options.seeds, options.workers) < 1:
        parser.error("--count, --seeds and --workers must be at least 1")
    if options.again is not None and not options.again.is_file():
        parser.error(f"{options.again} does not exist; write it with --survivors")
    return options


def main(arguments=None):
    options = parse_arguments(arguments)
    surveys = load_or_survey(options.survey, options.seeds, options.workers)
    for each in surveys:
        if each.signature:
            print(f"seed {each.seed} is left out, because it fails without a mutant: {each.signature}")
    surveys = [each for each in surveys if not each.signature]
    if options.again is None:
        draw = random.randrange(10**6) if options.draw is None else options.draw
        changes = draw_changes(surveys, options.count, random.Random(draw))
        print(f"draw {draw}", flush=True)
    else:
        changes = load_survivors(options.again)

    def attempt(change):
        verdict = try_mutant(change, seeds_for(change, surveys), options.seconds, options.test_seconds)
        print(f"{verdict}\n", flush=True)
        return verdict

    executor = ThreadPoolExecutor(options.workers)
    try:
        verdicts = list(executor.map(attempt, changes))
    finally:
        executor.shutdown(cancel_futures=True)  # after Ctrl-C, start no further trial
    if options.survivors is not None:
        survivors = [asdict(verdict.change) for verdict in verdicts if verdict.result == SURVIVED]
        options.survivors.write_text(json.dumps(survivors, indent=1), "utf-8")
    counts = Counter(verdict.result for verdict in verdicts)
    print(
        f"{len(verdicts)} mutants:", ", ".join(f"{counts[each]} {each}" for each in (BY_WORKLOAD, BY_TESTS, SURVIVED))
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
