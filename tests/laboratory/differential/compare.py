"""Runs generated cases in each engine, and reports every difference from each other and from what is right.

python -m tests.laboratory.differential.compare 2000          # run and explore
python -m tests.laboratory.differential.compare 300 --ray     # run, also on Ray (RAY_ADDRESS, or a new one)
python -m tests.laboratory.differential.compare 30 --ray --machines 3
"""

import argparse
import contextlib
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from rayrdma import Experiment, RayrdmaError, Result, RunConfig, ScalingConfig, explore
from rayrdma.laboratory.simulator.explore.case import Case as ExploredCase
from rayrdma.laboratory.simulator.explore.choosers import RandomWalk
from rayrdma.laboratory.simulator.explore.search import Search
from rayrdma.model.equality import value_key
from rayrdma.system.ray_support.cluster import ray_session
from tests.ray_home import use_ray_home

from .generate import TIMED_TWISTS, generate

MAX_EVENTS = 600
SCHEDULES, RESTART_SCHEDULES = 12, 60
SECONDS_PER_DELAY = 0.001
TIMEOUT_S, ENDLESS_TIMEOUT_S = 20, 2


class Failed(NamedTuple):
    reason: str
    verdict: str = "error"


def _experiment(case, reference, engine, machines=None):
    scaling = ScalingConfig(case.processes, case.memories, processes_per_actor=case.per_actor, machines=machines)
    timeout = ENDLESS_TIMEOUT_S if case.twist in ("endless", "settles and beats") else TIMEOUT_S
    limit = MAX_EVENTS if engine == "sim" else None
    config = RunConfig(
        engine, seed=case.seed, timeout=timeout, max_events=limit, links=case.links, duration=case.duration
    )
    faults = [fault(1 if engine == "sim" else SECONDS_PER_DELAY) for fault in case.faults]
    return Experiment(reference, scaling=scaling, run=config, faults=faults)


def _attempt(function):
    try:
        return function()
    except RayrdmaError as error:
        return Failed(str(error))


def _wrong_run(case, result):
    """Yield what is wrong with the outcome of a run in either engine."""
    if result.verdict != case.verdict:
        yield f"is {result.verdict}, not {case.verdict}: {result.reason}"
    elif isinstance(result, Failed):
        names_line = case.twist == "sharing" or f"case_{case.seed}.py, line" in result.reason
        if case.error not in result.reason or not names_line or "\n" in result.reason:
            yield f"has the error {result.reason!r}"
    elif result.exit_code != case.exit_code or result.losses:
        yield f"exits with {result.exit_code}; never struck: {result.never_struck}; lost: {result.losses}"
    elif case.not_first is not None and result.round_log[0].first_decider == case.not_first:
        yield f"says that the late p{case.not_first} decided first"


def _wrong_search(case, reference, simulated):
    budget = RESTART_SCHEDULES if case.kinds else SCHEDULES
    system = {"processes": case.processes, "memories": case.memories, "max_events": MAX_EVENTS}
    # The search for a smaller run takes most of the time, and cannot change the verdict.
    with mock.patch.object(Search, "smallest", lambda _, finding, seconds: finding):
        found = _attempt(lambda: explore(reference, budget, faults=case.kinds, seed=case.seed, **system))
    if case.search == "error":
        line = found.reason if isinstance(found, Failed) else "".join(found.wrong).removeprefix("protocol: ")
        if not (line and simulated.reason.endswith(line)):  # a run may first say that it had Byzantine processes
            yield f"has {line or found.verdict!r}"
    elif found.verdict != case.search:
        why = found.reason if isinstance(found, Failed) else found.wrong + found.untested
        yield f"is {found.verdict}, not {case.search}: {why}"


def _explored_verdict(case, reference):
    """Return what the explorer makes of the very scenario of the run, under a random schedule."""
    scenario = _experiment(case, reference, "sim").scenario()
    course = _attempt(lambda: ExploredCase(scenario, events=MAX_EVENTS).run(RandomWalk(str(case.seed))))
    if isinstance(course, Failed) or course.observation is None:
        return "error"
    if any(violation.check != "termination" for violation in course.wrong):
        return "violated"
    return "unknown" if course.unchecked or not course.ended else "decided" if course.completed else "blocked"


def _comparable(case, result):
    """Return the parts of a result that no schedule can change."""
    if isinstance(result, Failed):
        return result.reason
    if result.verdict not in ("decided", "blocked", "done"):
        return result.verdict
    decisions = {
        process: value_key(value) if case.is_determined else None for process, value in result.decisions.items()
    }
    # A message that is sent to a process that goes on may or may not precede the end of the round.
    messages = None if case.twist == "heartbeats" else result.costs.messages
    samples = {name: sorted(zip(each.processes, each.values, strict=True)) for name, each in result.samples.items()}
    return result.cause, decisions, result.slots, len(result.never_struck), messages, samples


def differences(seed, folder, on_ray=False, machines=None):
    """Return a line for each way in which an engine is wrong about the case of a seed."""
    case = generate(seed)
    file = Path(folder, f"case_{seed}.py")
    file.write_text(case.source)
    reference = f"{file}:Generated"
    simulated = _attempt(_experiment(case, reference, "sim").run)
    found = [f"the simulator {line}" for line in _wrong_run(case, simulated)]
    if on_ray:
        found += _wrong_on_ray(case, _attempt(_experiment(case, reference, "ray", machines).run), simulated)
    else:
        found += (f"the search {line}" for line in _wrong_search(case, reference, simulated))
        # The explorer may put a restart after the decision, where a broken recovery does no harm.
        is_independent = case.twist not in ("broken recovery", *TIMED_TWISTS)
        if is_independent and (verdict := _explored_verdict(case, reference)) != case.verdict:
            found.append(f"an explored schedule is {verdict}, not {case.verdict}")
    return [f"seed {seed} ({case.twist}): {line}" for line in found]


def _wrong_on_ray(case, live, simulated):
    if case.twist == "accident":
        if not (isinstance(live, Result) and live.verdict == "unknown" and live.losses):
            yield f"Ray blames the protocol for a lost actor: {live.verdict}"
        return
    yield from (f"Ray {line}" for line in _wrong_run(case, live))
    if (ours := _comparable(case, live)) != (theirs := _comparable(case, simulated)):
        yield f"Ray has {ours}, and the simulator {theirs}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("count", type=int)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--ray", action="store_true")
    parser.add_argument("--machines", type=int)
    options = parser.parse_args()
    wrong = 0
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        if options.ray:
            use_ray_home()
            stack.enter_context(ray_session(None))
        for seed in range(options.first, options.first + options.count):
            if lines := differences(seed, folder, options.ray, options.machines):
                wrong += 1
                print(*lines, sep="\n", flush=True)
    print(f"{options.count - wrong} of {options.count} cases agree")
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
