"""The `Result` that a run returns, in the simulator or on Ray, and the rules that determine its verdict.

A *delay* is a one-way trip: a message takes one, and an operation on a memory (a server of shared registers) takes two.
The *causal depth* of a decision is the number of delays in the chain of events that led to it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.outcome import blocked, must_terminate
from rayrdma.laboratory.checks.registry import Checked
from rayrdma.laboratory.costs import Costs
from rayrdma.laboratory.faults.listing import MAX_FULL_LIST, list_briefly, list_parties
from rayrdma.model.tasks import Shortfall
from rayrdma.model.trace import as_json_value

DECIDED, DONE, VIOLATED, BLOCKED, UNKNOWN = "decided", "done", "violated", "blocked", "unknown"
EXIT_CODES = {DECIDED: 0, DONE: 0, VIOLATED: 1, BLOCKED: 2, UNKNOWN: 2}
CUT_SHORT = "the run was cut short: it reached the limit of --max-events, or the play does not end with 'and so on'"
STILL_ACTIVE = "processes were still active at the timeout, so their own checks saw only a part; raise --timeout"


class Round(msgspec.Struct, frozen=True):
    """The summary of one round: one instance of the protocol.

    Attributes:
        first_decision_delays: the causal depth of the first decision, in delays. None if no process decided.
        first_decision_seconds: the time from the first decider's call of the protocol to its decision. None in the
            simulator.
        first_decider: the process that decided first.
        decided: the number of processes that decided.
        delays: maps each process that decided ("p0") to the causal depth of its decision.
        rounds_taken: for a randomised protocol, the most internal rounds that any process needed. 0 if the protocol
            does not count rounds.
        refused_by_devices: maps a process ("p0") to the number of its operations that RDMA devices rejected. Processes
            with none are omitted.
        slots: for a replicated log, the delays that each slot took at the leader that decided it.
    """

    first_decision_delays: int | None
    first_decision_seconds: float | None
    first_decider: int | None
    decided: int
    delays: dict[str, int] = {}
    rounds_taken: int = 0
    refused_by_devices: dict[str, int] = {}
    slots: list[int] = []


class CheckResult(msgspec.Struct, frozen=True):
    """What became of one check in a run.

    Attributes:
        name: the name of the check's function, with spaces for underscores.
        status: ``held``, ``violated`` or ``not run``.
        reason: the violation, or why the check did not run. Empty if it held.
    """

    name: str
    status: str
    reason: str


class Result(msgspec.Struct, frozen=True):
    """The outcome of a run.

    Attributes:
        transports: the number of (process, memory) pairs that used each transport.
        messages: the name of the transport that carried messages.
        clients: how many of the processes are clients, which only send requests. They are the last processes.
        machines: maps each node ("node0") to the processes and memories on it. Empty if there is only one node.
        needed: the nodes whose loss would exceed the protocol's fault tolerance.
        addresses: maps each node ("node0") to its IP address, on Ray.
        topology: the name of the shared-memory graph, or None.
        names: maps each process ("p0") to its name in the graph file, if the file has names.
        decisions: maps each process ("p0") to the value that it decided in the last round. For a replicated log, this
            is the value of its last slot.
        slots: for a replicated log, maps each process ("p0") to the last slot that it applied in the last round.
        first_decision_delays: the delays until the first decision, in the last round that decided.
        first_decision_seconds: the time until the first decision, in the last round that decided. None in the
            simulator.
        never_struck: the planned faults that never triggered, because the run ended first or the process never reached
            the given operation.
        verdict: ``decided``, ``done``, ``violated``, ``blocked`` or ``unknown``.
        reason: a one-line explanation of the verdict. For a blocked run, the wait that can never end.
        signatures: maps each process ("p0") that used signatures in the last round to ``{"made": ..., "verified":
            ...}``.
        refused_by_devices: maps a process ("p0") to the number of its operations that RDMA devices rejected, over all
            rounds.
        queue_pairs: the total number of RDMA queue pairs from the processes to the memories.
        promises: a note if the injected faults are outside the protocol's guarantees; otherwise empty.
        checks: the names of the checks that were run.
        check_results: every check of the protocol, also those that were not run, as of the last round.
        costs: the `Costs` of the last round, until its end. None if no round has ended.
        first_decision_costs: those until the first decision of that round. None if no process decided in it.
        folder: the path of the run folder, or None if nothing was written.
        diagram: the path of the space-time diagram of the last round, or None if none was written.
    """

    protocol: str
    engine: str
    transports: dict[str, int]
    messages: str
    processes: int
    memories: int
    seed: int
    inputs: list[Any]
    decisions: dict[str, Any]
    first_decision_delays: int | None
    first_decision_seconds: float | None
    faults: list[str]
    verdict: str
    reason: str
    rounds: int
    round_log: list[Round]
    signatures: dict[str, dict[str, int]]
    promises: str
    checks: list[str]
    violations: list[str]
    versions: dict[str, str]
    topology: str | None = None
    names: dict[str, str] = {}
    folder: str | None = None
    diagram: str | None = None
    refused_by_devices: dict[str, int] = {}
    queue_pairs: int = 0
    never_struck: list[str] = []
    slots: dict[str, int] = {}
    clients: int = 0
    machines: dict[str, list[str]] = {}
    needed: list[str] = []
    addresses: dict[str, str] = {}
    check_results: list[CheckResult] = []
    costs: Costs | None = None
    first_decision_costs: Costs | None = None

    @property
    def exit_code(self) -> int:
        """The command's exit code: 0 for decided or done, 1 for violated, 2 for blocked or unknown."""
        return EXIT_CODES[self.verdict]

    def json(self) -> bytes:
        """Encode the result as one JSON object."""
        return msgspec.json.encode(with_json_decisions(self))


def with_json_decisions(result: Result) -> Result:
    """Return a result that JSON can hold, even if the processes decided a Byzantine process's value."""
    decisions = {process: as_json_value(value) for process, value in result.decisions.items()}
    return msgspec.structs.replace(result, decisions=decisions)


def summarize_round(observation: Observation, live: bool) -> Round:
    """Summarize one round. ``live`` is True for a run on Ray, where times are in seconds."""
    refused = {f"p{process}": count for process, count in observation.refused_by_devices.items()}
    if not observation.decisions:
        return Round(None, None, None, 0, refused_by_devices=refused)
    first = observation.decisions[0]
    seconds = first.time if live else None
    delays = {f"p{decided.process}": decided.depth for decided in observation.decisions}
    slots = [decided.depth for decided in observation.decisions if decided.slot and decided.depth]
    return Round(first.depth, seconds, first.process, len(delays), delays, observation.rounds_taken, refused, slots)


def judge(observation: Observation, checked: Sequence[Checked], ended: bool) -> tuple[str, str]:
    """Return the verdict on one round, and the reason for it.

    Args:
        ended: True if no further event was possible in the round; False if it was cut short.
    """
    if violations := [each.violation for each in checked if each.violation is not None]:
        return VIOLATED, str(violations[0])
    if waits := blocked(observation):
        return BLOCKED, "; ".join(_describe_waits(waits))
    if not ended:
        return UNKNOWN, STILL_ACTIVE if observation.live else CUT_SHORT
    if missed := [each for each in checked if each.is_required and each.not_run]:
        return UNKNOWN, f"the check {missed[0].check.__name__} could not run: {missed[0].not_run}"
    if not observation.protocol.decides:
        return DONE, "every live process completed its work"
    if not observation.decisions and not must_terminate(observation):
        return DONE, "no process decided, and the problem requires no decision in this run"
    if not observation.decisions:
        return BLOCKED, "no process is left to decide"
    last = max(decided.slot for decided in observation.decisions)
    if last:
        return DECIDED, f"{last} slots were decided, and every request was answered"
    values = sorted({repr(decided.value) for decided in observation.decisions})
    absent = "".join(f"; {each}" for each in _describe_absences(observation.absent))
    decided = f"{len(observation.decisions)} of {observation.n} processes decided"
    return DECIDED, f"{decided} {list_briefly(values, ' and ')}{absent}"


MAX_LISTED_WAITERS = 5
"""At most this many processes with the same wait are listed individually. A larger group is shown as a count."""
MAX_LISTED_WAITS = 4
"""If many processes wait, only this many of the most common waits are listed."""


def _group_by_text(texts: Mapping[int, str]) -> dict[str, list[int]]:
    groups: dict[str, list[int]] = {}
    for id, text in texts.items():
        groups.setdefault(text, []).append(id)
    return groups


def _describe_absences(absent: Mapping[int, str]) -> Iterator[str]:
    for why, ids in _group_by_text(absent).items():
        if len(ids) <= MAX_FULL_LIST:
            yield from (f"p{id} {why}" for id in ids)
        else:
            yield f"each of {list_parties([f'p{id}' for id in ids])} {why}"


def _describe_waits(undecided: Mapping[int, str]) -> Iterator[str]:
    groups = [*_group_by_text(undecided).items()]
    is_long = len(undecided) > MAX_FULL_LIST and len(groups) > MAX_LISTED_WAITS
    if is_long:
        # An unmet quorum explains the most, even if only the leader reports it.
        groups.sort(key=lambda group: (not isinstance(group[0], Shortfall), -len(group[1])))
    for what, (first, *others) in groups[: MAX_LISTED_WAITS if is_long else None]:
        if len(others) < (1 if is_long else MAX_LISTED_WAITERS):
            yield from (f"p{id} {_wait(what)}" for id in (first, *others))
        else:
            yield f"p{first} and {len(others)} more{':' if isinstance(what, Shortfall) else ' wait for'} {what}"
    if is_long:
        yield f"{sum(len(ids) for _, ids in groups[MAX_LISTED_WAITS:])} more with other waits"


def _wait(what: str) -> str:
    return what if isinstance(what, Shortfall) else f"waits for {what}"
