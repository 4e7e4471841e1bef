"""Run test suites: ``python -m tests.suites [NAME...]``. The test targets of the Makefile call this."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Mapping, Sequence

from tests.suites.definitions import ROOT, SUITES
from tests.suites.processes import Supervisor
from tests.suites.runner import Result, run_suite, summarize


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description="Run test suites.")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(SUITES)}; by default, make test-all")
    parser.add_argument("--all", action="store_true", help="without names, add the longest tests in virtual machines")
    arguments = parser.parse_args()
    for name in arguments.names:
        if name not in SUITES:
            parser.error(f"there is no suite {name!r}; choose from {', '.join(SUITES)}")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    os.chdir(ROOT)
    supervisor = Supervisor()

    def execute(command: Sequence[str], environment: Mapping[str, str]) -> int:
        status = supervisor.run(command, environment)
        if supervisor.signals:
            print("\nThe tests were interrupted.", file=sys.stderr)
            sys.exit(status)
        return status

    names = arguments.names or [name for name, suite in SUITES.items() if arguments.all or not suite.on_request]
    results = [run_suite(SUITES[name], ROOT, execute) for name in names]
    if not arguments.names:
        results += [Result(name, "not run; add ALL=1, or run it by name") for name in SUITES if name not in names]
    print(f"\n{summarize(results)}")
    return int(any(result.failed for result in results))


if __name__ == "__main__":
    sys.exit(main())
