"""The check that what the clients of a service saw is linearizable."""

from __future__ import annotations

from collections.abc import Sequence

from rayrdma.laboratory.checks.history import OK, UNKNOWN, History, HistoryOperation
from rayrdma.laboratory.checks.linearizability import Counterexample, check_linearizability
from rayrdma.laboratory.checks.observation import Observation, Violation
from rayrdma.laboratory.checks.specifications import COMPARE_AND_SWAP, READ, WRITE, CompareAndSwapRegister
from rayrdma.laboratory.checks.unknowns import CannotCheck
from rayrdma.laboratory.faults.listing import list_briefly

from .records import EMPTY, Call, describe_value, read_calls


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
    history = History(CompareAndSwapRegister())
    history.operations = [*_operations(calls, observation), *_unrecorded_writes(calls, observation)]
    verdict = check_linearizability(history)
    if verdict.linearizable:
        return None
    return Violation("linearizability", _describe(verdict.counterexamples[0], calls, n))


linearizability.reads_only_outcome = True  # type: ignore[attr-defined]


def _operations(calls: Sequence[Call], observation: Observation) -> list[HistoryOperation]:
    """Return the requests as operations of a history, whose client is the request's index in ``calls``."""
    lines = _number_lines(calls, observation)
    operations = []
    for index, call in enumerate(calls):
        stored = call.number * observation.n + call.client
        argument: object
        if call.operation == "read":
            name, argument = READ, None
        elif call.operation == "write":
            name, argument = WRITE, stored
        else:
            name, argument = COMPARE_AND_SWAP, (_value(call.expected), stored)
        invoked = lines[call.start_position]
        if call.answered is None:
            operations.append(HistoryOperation(index, call.key, name, argument, invoked, UNKNOWN))
        else:
            response, responded = None if name == WRITE else _value(call.result), lines[call.reply_position]
            operations.append(HistoryOperation(index, call.key, name, argument, invoked, OK, response, responded))
    return operations


def _number_lines(calls: Sequence[Call], observation: Observation) -> dict[int, int]:
    """Return the line of the history for each record's position. A reply precedes a start only if it surely did."""
    # The simulator's order of events is exact, also among those with the same time. On Ray, the order comes from the
    # clocks, so a reply is moved back by as much as two of them can differ, and comes last in a tie.
    is_live, error = observation.live, observation.clock_error
    events = [(call.started, False, call.start_position) for call in calls]
    events += ((call.answered + error, is_live, call.reply_position) for call in calls if call.answered is not None)
    events.sort()
    return {position: line for line, (_, _, position) in enumerate(events, 2)}


def _unrecorded_writes(calls: Sequence[Call], observation: Observation) -> list[HistoryOperation]:
    """Return a write without a reply for each value that was seen, and whose client was lost before it reported it."""
    if not observation.live or not (observation.losses or observation.crashed):
        return []
    n = observation.n
    reported = {call.client: call.number for call in calls}
    keys = {call.result: call.key for call in calls if call.result > EMPTY}
    return [
        HistoryOperation("lost", key, WRITE, value, 1)
        for value, key in keys.items()
        if value // n > reported.get(value % n, 0) and (observation.losses or value % n in observation.crashed)
    ]


def _value(id: int) -> int | None:
    return None if id == EMPTY else id


def _describe(counterexample: Counterexample, calls: Sequence[Call], n: int) -> str:
    call = calls[int(counterexample.operation.client)]
    request = f"p{call.client}'s request {call.number}, from {call.started:g} to {call.answered:g} ms,"
    found = describe_value(call.result, n)
    if call.operation == "swap" and call.result == call.expected:
        what = f"replaced {found} in key {call.key}"
    else:
        what = f"found {found} in key {call.key}"
    possible = [describe_value(state or EMPTY, n) for state in counterexample.states]
    if call.result in (state or EMPTY for state in counterexample.states):  # a read could have returned it
        return f"{request} {what}, which contradicts what other requests found"
    return f"{request} {what}, but the key held {list_briefly(possible, ' or ')}"
