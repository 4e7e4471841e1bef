"""The check that what the clients of a service saw is linearizable.

No value is stored twice, so `distinct` decides that in O(n log n), however many requests are in flight at a time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from rayrdma.laboratory.checks.distinct import NEVER, NOTHING, Step, counterexample, is_linearizable_until
from rayrdma.laboratory.checks.observation import Observation, Violation
from rayrdma.laboratory.checks.unknowns import CannotCheck
from rayrdma.laboratory.faults.listing import list_briefly

from .records import EMPTY, Call, describe_value, read_calls

MAX_EXPLAINING_STEPS = 1_000_000
"""To list what a key could have held, its history is checked again for each concurrent write, up to this total."""


def linearizability(observation: Observation) -> Violation | None:
    """Check that each request took effect at one instant between its start and its reply.

    A request without a reply may have taken effect at any time after its start, or never.
    """
    calls, n = read_calls(observation), observation.n
    if any(process >= n - observation.protocol.clients for process in observation.byzantine):
        raise CannotCheck("a Byzantine client may store any value; make only servers Byzantine")
    # A search also checks the beginnings of runs, which are not expected to have a reply yet.
    is_complete = observation.ended or observation.duration is not None or len(observation.finished) == n
    if is_complete and all(call.answered is None for call in calls):
        raise CannotCheck("no request was answered")
    for call in calls:
        if call.operation == "write" and call.result != EMPTY:
            what = f"{_describe(call)}, returned {describe_value(call.result, n)}"
            return Violation("linearizability", f"{what}, but a write returns None")
    lines = _number_lines(calls, observation)
    steps_by_key: defaultdict[int, list[Step]] = defaultdict(list)
    for call in calls:
        if call.answered is not None or call.operation != "read":
            steps_by_key[call.key].append(_step_of(call, lines, n))
    for key, value in _unreported_writes(calls, observation):
        steps_by_key[key].append(Step(0, NEVER, leaves=value))
    for steps in steps_by_key.values():
        if not is_linearizable_until(EMPTY, steps, len(lines) + 1):
            return Violation("linearizability", _explain(steps, calls, lines, n))
    return None


linearizability.reads_only_outcome = True  # type: ignore[attr-defined]


def _number_lines(calls: Sequence[Call], observation: Observation) -> dict[int, int]:
    """Number all records from 1, by their positions. A reply precedes a start only if it certainly did in the run."""
    # The simulator's order of events is exact, also among those with the same time. On Ray, the order comes from the
    # clocks, so a reply is delayed by as much as two of them can differ, and comes last in a tie.
    is_live, error = observation.live, observation.clock_error
    events = [(call.started, False, call.start_position) for call in calls]
    events += ((call.answered + error, is_live, call.reply_position) for call in calls if call.answered is not None)
    events.sort()
    return {position: line for line, (_, _, position) in enumerate(events, 1)}


def _step_of(call: Call, lines: Mapping[int, int], n: int) -> Step:
    invoked, ends = lines[call.start_position], NEVER if call.answered is None else lines[call.reply_position]
    stored = call.number * n + call.client
    if call.operation == "write":
        return Step(invoked, ends, leaves=stored)
    if call.operation == "swap" and (call.answered is None or call.result == call.expected):
        return Step(invoked, ends, finds=call.expected, leaves=stored)
    return Step(invoked, ends, finds=call.result)  # a swap that fails is a read


def _unreported_writes(calls: Sequence[Call], observation: Observation) -> Iterator[tuple[int, int]]:
    """Yield the key and the id of each value that was seen, but whose client was lost before it reported storing it."""
    if not observation.live:
        return
    n = observation.n
    lost = range(n) if observation.losses or observation.late else observation.crashed
    suspects = {call.result: call.key for call in calls if call.result > EMPTY and call.result % n in lost}
    reported = {call.number * n + call.client for call in calls if call.client in lost}
    yield from ((key, value) for value, key in suspects.items() if value not in reported)


def _explain(steps: Sequence[Step], calls: Sequence[Call], lines: Mapping[int, int], n: int) -> str:
    """Describe the first reply with which the history of one key is no longer linearizable."""
    replies = sorted(int(step.ends) for step in steps if step.ends != NEVER)
    line = replies[bisect_left(replies, True, key=lambda until: not is_linearizable_until(EMPTY, steps, until))]
    call = next(call for call in calls if call.answered is not None and lines[call.reply_position] == line)
    verb = "replaced" if call.operation == "swap" and call.result == call.expected else "found"
    what = f"{_describe(call)}, {verb} {describe_value(call.result, n)} in key {call.key}"
    begun, started = [step for step in steps if step.invoked < line], lines[call.start_position]
    concurrent_writes = sum(step.ends > started and step.leaves is not NOTHING for step in begun)
    if len(begun) * (1 + concurrent_writes) <= MAX_EXPLAINING_STEPS and (found := counterexample(EMPTY, begun)):
        held = found[1]
        if held and call.result not in held:
            return f"{what}, but the key held {list_briefly([describe_value(value, n) for value in held], ' or ')}"
    return f"{what}, which no order of the requests explains"


def _describe(call: Call) -> str:
    return (
        f"p{call.client}'s request {call.number}, a {call.operation} from {call.started:.9g} to {call.answered:.9g} ms"
    )
