"""The `Result` that a run returns, in the simulator or on Ray.

A *delay* is a one-way trip: a message takes one, and an operation on a memory (a server of shared registers) takes two.
The *causal depth* of a decision is the number of delays in the chain of events that led to it.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from enum import StrEnum
from typing import Any, TypeVar

import msgspec

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.costs import Costs
from rayrdma.laboratory.samples import Samples
from rayrdma.model.equality import value_key
from rayrdma.model.trace import as_json_value

DECIDED, DONE, VIOLATED, BLOCKED, UNKNOWN = "decided", "done", "violated", "blocked", "unknown"
EXIT_CODES = {DECIDED: 0, DONE: 0, VIOLATED: 1, BLOCKED: 2, UNKNOWN: 2}
P = TypeVar("P")


class Cause(StrEnum):
    """Why a run has its verdict. Each member equals its text, which is what ``--json`` prints."""

    DECIDED = "decided"
    COMPLETED = "completed"
    DURATION = "duration"
    NO_DECISION_REQUIRED = "no-decision-required"
    VIOLATION = "violation"
    WAITING = "waiting"
    ALL_CRASHED = "all-crashed"
    ALL_SETTLED = "all-settled"
    LOST = "lost"
    CUT_OFF = "cut-off"
    EVENT_LIMIT = "event-limit"
    MEMORY_LIMIT = "memory-limit"
    ROUND_LIMIT = "round-limit"
    STILL_ACTIVE = "still-active"
    SLOW_ACTOR = "slow-actor"
    OWN_CODE = "own-code"
    CHECK_NOT_RUN = "check-not-run"
    STOPPED = "stopped"

    @property
    def verdict(self) -> str:
        """The verdict of a run that has this cause."""
        return _VERDICTS.get(self, UNKNOWN)


_VERDICTS = {
    Cause.DECIDED: DECIDED,
    Cause.COMPLETED: DONE,
    Cause.DURATION: DONE,
    Cause.NO_DECISION_REQUIRED: DONE,
    Cause.VIOLATION: VIOLATED,
    Cause.WAITING: BLOCKED,
    Cause.ALL_CRASHED: BLOCKED,
    Cause.ALL_SETTLED: BLOCKED,
}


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
        stopped_at: the time since its start at which the round was stopped, in delays or, on Ray, seconds. The verdict
            does not cover later steps. None if the round came to rest.
    """

    first_decision_delays: int | None
    first_decision_seconds: float | None
    first_decider: int | None
    decided: int
    delays: dict[str, int] = {}
    rounds_taken: int = 0
    refused_by_devices: dict[str, int] = {}
    slots: list[int] = []
    stopped_at: float | None = None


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
        messages: the names of the transports that carried messages.
        fallbacks: one line for each transport that did not work, with its replacement, the cause and the remedy.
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
        never_struck: the planned faults that never triggered, because the run ended first, the process never reached
            the given operation, or the set or node contains nobody.
        verdict: ``decided``, ``done``, ``violated``, ``blocked`` or ``unknown``.
        reason: a one-line explanation of the verdict. For a blocked run, the wait that can never end.
        cause: the reason as data, an enum whose members equal their text. ``done`` has the causes ``completed``,
            ``duration`` and ``no-decision-required``; ``blocked`` has ``waiting``, ``all-crashed`` and ``all-settled``;
            ``unknown`` has ``lost``, ``cut-off``, ``event-limit``, ``memory-limit``, ``round-limit``, ``still-active``,
            ``slow-actor``, ``own-code``, ``check-not-run`` and ``stopped``. The others are ``decided`` and
            ``violation``.
        losses: one line for each unplanned loss of a process, a memory, a node or a link, over all rounds.
        excused: maps each live process ("p0") that had no need to decide in the last round, and did not, to the reason.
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
        samples: the numbers that correct processes have noted in all rounds, by name. The JSON form has their
            summaries. A name that starts with an underscore is only for checks and metrics, and is left out.
        metrics: the protocol's metrics by name, as means over the rounds. One without a finite value is None.
        links: the settings of the links, or an empty string if the run had none.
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
    cause: Cause = Cause.STOPPED
    losses: list[str] = []
    excused: dict[str, str] = {}
    samples: dict[str, Samples] = {}
    metrics: dict[str, float | None] = {}
    links: str = ""
    fallbacks: list[str] = []

    @property
    def exit_code(self) -> int:
        """The command's exit code: 1 if violated, 2 if blocked, unknown or a fault never struck, and otherwise 0."""
        return exit_code_of(self.verdict, self.never_struck)

    def json(self) -> bytes:
        """Encode the result as one JSON object."""
        return msgspec.json.encode(with_json_decisions(self))


def exit_code_of(verdict: str, untested: Sequence[str]) -> int:
    """Return the exit code of a verdict. It is never 0 if anything requested, such as a fault, is untested."""
    return EXIT_CODES[verdict] or (EXIT_CODES[UNKNOWN] if untested else 0)


def with_json_decisions(result: Result) -> Result:
    """Return a result that JSON can hold: with summaries of its samples, and with any value that was decided."""
    decisions = {process: as_json_value(value) for process, value in result.decisions.items()}
    summaries = {name: samples.summary() for name, samples in result.samples.items()}
    return msgspec.structs.replace(result, decisions=decisions, samples=summaries)


def summarize_round(observation: Observation, live: bool) -> Round:
    """Summarize one round. ``live`` is True for a run on Ray, where times are in seconds."""
    refused = {f"p{process}": count for process, count in observation.refused_by_devices.items()}
    if not observation.decisions:
        return Round(None, None, None, 0, refused_by_devices=refused, stopped_at=observation.stopped_at)
    first = observation.decisions[0]
    seconds = first.time if live else None
    delays = {f"p{decided.process}": decided.depth for decided in observation.decisions}
    slots = [decided.depth for decided in observation.decisions if decided.slot and decided.depth]
    taken, stopped_at = observation.rounds_taken, observation.stopped_at
    return Round(first.depth, seconds, first.process, len(delays), delays, taken, refused, slots, stopped_at)


def group_by_value(decisions: Iterable[tuple[P, Any]]) -> dict[str, list[P]]:
    """Return the processes that decided each value, by the value's text."""
    groups: dict[str, list[P]] = {}
    texts: dict[Hashable, str] = {}
    for process, value in decisions:
        groups.setdefault(texts.setdefault(value_key(value), repr(value)), []).append(process)
    return groups
