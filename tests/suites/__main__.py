"""Run test suites: ``python -m tests.suites [--changed] [NAME...]``. The test targets of the Makefile call this."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Mapping, Sequence

from tests.suites import record
from tests.suites.definitions import ROOT, SUITES, Suite
from tests.suites.processes import Supervisor
from tests.suites.runner import Result, run_suites, summarize


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.suites", description="Run test suites.")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(SUITES)}; by default, those of CI")
    parser.add_argument("--all", action="store_true", help="without names, add the suites that CI never runs")
    parser.add_argument("--without", action="append", default=[], choices=SUITES, metavar="NAME", help="leave it out")
    parser.add_argument("--changed", action="store_true", help="leave out suites that have passed with their inputs")
    parser.add_argument("--list", action="store_true", help="show which suites CI would run, and run nothing")
    arguments = parser.parse_args()
    for name in arguments.names:
        if name not in SUITES:
            parser.error(f"there is no suite {name!r}; choose from {', '.join(SUITES)}")
    return arguments


def describe(suite: Suite) -> str:
    """Return whether CI would run the suite."""
    if suite.on_request:
        return "runs only by name, or with make test-all ALL=1"
    if not suite.inputs:
        return "always runs"
    if record.has_passed(suite, ROOT):
        return "has passed with its present inputs"
    return "must run: it has not passed with its present inputs"


def main() -> int:
    arguments = parse_arguments()
    if arguments.list:
        print(summarize([Result(name, describe(suite)) for name, suite in SUITES.items()]))
        return 0
    os.chdir(ROOT)
    supervisor = Supervisor()

    def execute(command: Sequence[str], environment: Mapping[str, str]) -> int:
        status = supervisor.run(command, environment)
        if supervisor.signals:
            print("\nThe tests were interrupted.", file=sys.stderr)
            sys.exit(status)
        return status

    names = arguments.names or [name for name, suite in SUITES.items() if arguments.all or not suite.on_request]
    suites = [SUITES[name] for name in names if name not in arguments.without]
    results = run_suites(suites, ROOT, execute, only_changed=arguments.changed)
    if not arguments.names:
        results += [Result(name, describe(suite)) for name, suite in SUITES.items() if name not in names]
    print(f"\n{summarize(results)}")
    return int(any(result.failed for result in results))


if __name__ == "__main__":
    sys.exit(main())
