"""Check that the workload finds each mutant in time: ``python -m tests.simulation.mutants [NAME...]``."""

import argparse
import sys

from tests.simulation.mutants.mutant import MUTANTS
from tests.simulation.mutants.search import is_dense


def main(arguments=None):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.mutants", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help="a .diff file's name without its suffix (default: all)"
    )
    parser.add_argument("--seconds", type=float, default=300.0, help="the CPU time for each mutant (default: 300)")
    parser.add_argument("--first", type=int, default=0, help="the first seed (default: 0)")
    parser.add_argument("--seed", type=int, help="print the whole trace of this seed instead of searching")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in MUTANTS]:
        parser.error(f"there is no mutant {unknown[0]}; choose from {', '.join(MUTANTS)}")

    names, survivors = options.names or [*MUTANTS], []
    if options.seed is not None:
        for name in names:
            with MUTANTS[name].installed() as run:
                run("tests.simulation", "--seed", options.seed, "--verbose", *["--dense"] * is_dense(options.seed))
        return 0
    for name in names:
        found = MUTANTS[name].search(options.seconds, options.first)
        print(f"{name:42} seed {found.seed:5} {found.cpu_seconds:5.1f} s  {found.violation or 'SURVIVED'}", flush=True)
        for seed, violation in found.unrelated:
            print(f"    seed {seed} does not count: {violation}", flush=True)
        survivors += [] if found.violation else [name]
    print(f"{len(names) - len(survivors)} of {len(names)} mutants were found")
    return int(bool(survivors))


if __name__ == "__main__":
    sys.exit(main())
