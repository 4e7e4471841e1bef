"""Plays: schedules written as text, one event per line, that a person can read, edit and run again::

    protocol my_raft.py:Raft
    inputs ["a", "b", "c"]
    memories 0
    seed 7

    p1 wakes
    p1 -> p0: RequestVote
    p0 -> p1: Vote
    omega names p2 to p0
    p2 crashes
    and so on

``p1 wakes`` means that one of p1's timers fires. The run stops after the last line, unless that line is ``and so on``:
then the remaining events happen in the order in which they are due. If several pending events have the same line, a
suffix such as ``(2)`` selects the second one that is due.

A play has no time, so a protocol that calls ``process.now()`` cannot run in one.

``p2 restarts`` keeps p2's stable storage, and ``p2 restarts with 0 writes`` discards it.

A ``leads`` line stands for many events: everything that can happen while that process leads (a *reign*)::

    p0 leads                                                 # p0 reaches all processes and memories
    p1 leads, reaches p2 m0                                  # only p2 and m0 hear from p1
    p0 leads, reaches p1, cut off at step 2                  # its second kind of message or operation reaches nobody
    p1 leads, reaches p2, cut off at step 2 that reaches m0

Headers come before the events. ``byzantine p0:equivocate`` makes a process Byzantine. ``leaders [0, 1, 1]`` gives the
leader that Omega initially names to each process. ``edges [[0, 1], [1, 2]]`` gives the shared-memory graph, for
protocols in which each process has a memory. ``crash p0@write:2,m2@0`` declares the crashes that an event line cannot
express: those in the middle of a step, and those before the start.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from rayrdma.laboratory.faults.parsing import parse_crashes
from rayrdma.laboratory.faults.plan import After, Byzantine, Crash, Fault, Restart
from rayrdma.laboratory.inputs.reference import parse_byzantine, reference_to, resolve
from rayrdma.laboratory.inputs.scenario import Scenario, check_size
from rayrdma.laboratory.simulator.schedule import OmegaOutput
from rayrdma.laboratory.simulator.stepper import Entry, ReplayChoices
from rayrdma.model.errors import NoTime, UsageError
from rayrdma.model.graph import Graph, complete, graph_from_edges
from rayrdma.model.operations import OPERATION_NAMES
from rayrdma.model.protocol import Protocol

from .case import MAX_CASE_EVENTS, Case, CaseResult
from .choosers import record_chosen
from .hunt import Finding
from .pending import CHANGED, DELIVERY, ELECTED, RESTART, TIMER, describe_pending, due, route_of
from .reigns import UNLIMITED_STEPS, Reign, ReignChooser

CONTINUE_LINE = "and so on"
OMEGA_ACCURATE_LINE = "omega is accurate"
OMEGA_STABILISATION_DELAYS = 1_000_000
"""The time at which Omega becomes accurate if no line says so: late enough that all other events come first."""
MAX_PLAY_PROCESSES = 1_000
"""The maximum number of processes in a play."""
EXAMPLES = "p0 -> m1: write slots; p0 crashes; omega names p1 to p0; p1 leads; and so on"
HEADERS: dict[str, tuple[Any, str]] = {
    "protocol": (str, "my_raft.py:Raft"),
    "inputs": (list[str | int], '["a", "b"]'),
    "memories": (int, "3"),
    "seed": (int, "7"),
    "edges": (list[tuple[int, int]], "[[0, 1], [1, 2]]"),
    "leaders": (list[int], "[0, 1, 1]"),
    "byzantine": (str, "p0:equivocate"),
    "crash": (str, "p0@write:2,m2@0"),
}
"""The headers that may precede the events, each with the type of its value and an example."""


@dataclass(frozen=True)
class Play:
    """A parsed play: a schedule that was written as text.

    Attributes:
        lines: the line number and text of each event line.
        reigns: the parsed ``p0 leads`` lines, by their 1-based position in ``lines``.
    """

    case: Case
    lines: Sequence[tuple[int, str]]
    reigns: Mapping[int, Reign]

    def run(self) -> CaseResult:
        """Run the play and return the result.

        Raises:
            UsageError: a line's event cannot happen at that point, or a Byzantine behaviour does not fit the protocol.
        """
        course = self.case.run(_PlayChooser(self.lines, self.reigns))
        if course.misfit is not None:
            raise course.misfit
        return course


def read_play(text: str, protocol: type[Protocol] | None = None) -> Play:
    """Parse a play.

    Args:
        protocol: the protocol to run instead of the one that the play names.

    Raises:
        UsageError: the text is not a valid play. The message names the line.
    """
    headers: dict[str, Any] = {}
    lines: list[tuple[int, str]] = []
    for number, line in enumerate(text.splitlines(), 1):
        line = " ".join(line.partition("#")[0].split())
        header, _, value = line.partition(" ")
        if lines and lines[-1][1] == CONTINUE_LINE and line:
            raise UsageError(
                f"line {lines[-1][0]}: nothing can follow {CONTINUE_LINE!r}; move it to the end or remove it"
            )
        if header in HEADERS and not lines:
            if header in headers:
                raise UsageError(f"line {number}: the {header} header appears twice; remove one")
            headers[header] = _value(number, header, value)
        elif line:
            lines.append((number, line))
    if "protocol" not in headers:
        raise UsageError(f"a play must begin with its protocol, for example: protocol {HEADERS['protocol'][1]}")
    protocol = protocol or resolve(headers["protocol"])
    inputs = tuple(headers.get("inputs", ["a", "b", "c"]))
    n = len(inputs)
    if n > MAX_PLAY_PROCESSES:
        raise UsageError(f"a play cannot have {n} processes; the maximum is {MAX_PLAY_PROCESSES}")
    memories = headers.get("memories", n if protocol.needs_graph else 3 * protocol.needs_memories)
    check_size(n, memories)
    first = headers.get("leaders", [0] * n)
    if len(first) != n or not all(0 <= leader < n for leader in first):
        raise UsageError(f"leaders {first} is invalid; for {n} processes give {n} numbers below {n}")
    faults: list[Fault] = [*parse_byzantine(headers.get("byzantine", ""))]
    for crash in parse_crashes(headers.get("crash", "")):
        if not (isinstance(crash, Crash) and is_header_fault(crash)):
            raise UsageError(
                f"crash {crash} is invalid in a play, which has no clock; write a header such as 'crash "
                f"{HEADERS['crash'][1]}', or an event line such as 'p0 crashes'"
            )
        faults.append(crash)
    graph = None
    if "edges" in headers and not protocol.needs_graph:
        raise UsageError(f"{protocol.name} does not use a shared-memory graph; remove 'edges'")
    if protocol.needs_graph:
        graph = graph_from_edges(n, headers["edges"]) if "edges" in headers else complete(n)
    scenario = Scenario(protocol, inputs, memories, tuple(faults), headers.get("seed", 0), graph=graph)
    return play_of(scenario, first, lines)


def is_header_fault(fault: Fault) -> bool:
    """Return whether a play declares this fault in a header, because no event line can express it."""
    return isinstance(fault, Byzantine) or (isinstance(fault, Crash) and (isinstance(fault.at, After) or fault.at == 0))


def play_of(scenario: Scenario, first: Sequence[int], lines: Sequence[tuple[int, str]]) -> Play:
    """Build a play from its numbered event lines. ``first`` is the leader that Omega initially names to each process.

    Raises:
        UsageError: a line is invalid.
    """
    protocol, n, memories, faults = scenario.protocol, scenario.n, scenario.memories, list(scenario.faults)
    leaderships = [OmegaOutput(0, process, leader) for process, leader in enumerate(first)]
    accurate = OMEGA_STABILISATION_DELAYS
    reigns: dict[int, Reign] = {}
    for time, (number, line) in enumerate(lines, 1):
        if crashes := re.fullmatch(r"([pm])(\d{1,6}) crashes", line):
            party = {"p": "process", "m": "memory"}[crashes[1]]
            faults.append(Crash(**{party: int(crashes[2])}, at=time))
        elif restarts := _RESTARTS.fullmatch(line):
            if _crashes(faults, int(restarts[1])):
                raise UsageError(
                    f"line {number}: p{restarts[1]} has crashed permanently; remove its crash to restart it"
                )
            faults.append(Restart(int(restarts[1]), time, int(restarts[2]) if restarts[2] else None))
        elif names := re.fullmatch(r"omega names p(\d{1,6}) to p(\d{1,6})", line):
            leader, process = map(int, names.groups())
            if max(leader, process) >= n:
                raise UsageError(f"line {number}: there is no process p{max(leader, process)}, only p0 to p{n - 1}")
            leaderships.append(OmegaOutput(time, process, leader))
        elif leads := _LEADS.fullmatch(line):
            if _crashes(faults, int(leads[1])):
                raise UsageError(f"line {number}: p{leads[1]} cannot lead because it has crashed")
            reigns[time] = _reign(number, leads, [f"p{process}" for process in range(n)], memories)
            if protocol.elects:
                leaderships += [OmegaOutput(time, process, reigns[time].leader) for process in range(n)]
        elif re.match(r"p\d+ leads", line):
            raise UsageError(
                f"line {number}: invalid 'leads' line; "
                "for example: p0 leads, reaches p1 m0, cut off at step 2 that reaches m0"
            )
        elif line == OMEGA_ACCURATE_LINE:
            accurate = time
        elif not _EVENT_LINE.fullmatch(line) and line != CONTINUE_LINE:
            raise UsageError(f"line {number}: {line[:60]!r} is not a valid play line; for example: {EXAMPLES}")
    scenario = replace(scenario, faults=tuple(faults))
    goes_on = bool(lines) and lines[-1][1] == CONTINUE_LINE
    events = MAX_CASE_EVENTS if goes_on or reigns else len(lines)
    case = Case(scenario, tuple(leaderships), accurate, events, has_time=False)
    if reigns and not goes_on:
        chooses = _PlayChooser(lines, reigns)
        case.run(chooses)  # run once to count the events that the lines expand to
        case = replace(case, events=chooses.events)
    play = Play(case, lines[:-1] if goes_on else lines, reigns)
    return _stabilise_early(play) if goes_on and accurate == OMEGA_STABILISATION_DELAYS else play


def _stabilise_early(play: Play) -> Play:
    """Return the play with Omega stabilising right after all other events, so that the trace's times stay small."""
    times: list[int] = []
    play.case.run(
        record_chosen(_PlayChooser(play.lines, play.reigns), lambda pending: [due(entry) for entry in pending], times)
    )
    if OMEGA_STABILISATION_DELAYS not in times:
        return play
    return replace(
        play, case=replace(play.case, stabilises=max(times[: times.index(OMEGA_STABILISATION_DELAYS)], default=0) + 1)
    )


def _crashes(faults: Sequence[Fault], process: int) -> bool:
    return any(isinstance(fault, Crash) and fault.process == process for fault in faults)


def _reign(number: int, leads: re.Match[str], processes: Sequence[str], memories: int) -> Reign:
    """Return the `Reign` that a line such as ``p0 leads, reaches p1`` describes."""
    parties = {*processes, *(f"m{memory}" for memory in range(memories))}
    leader, reaches, step, last = leads.groups()
    named = {f"p{leader}", *(reaches or "").split(), *(last or "").split()}
    if unknown := sorted(named - parties):
        raise UsageError(f"line {number}: there is no {unknown[0]}, only {', '.join(sorted(parties))}")
    side = frozenset((f"p{leader}", *reaches.split())) if reaches else frozenset(parties)
    return Reign(int(leader), side, int(step) if step else UNLIMITED_STEPS, frozenset((last or "").split()), late=False)


def _value(number: int, header: str, text: str) -> Any:
    kind, example = HEADERS[header]
    try:
        return text if kind is str else msgspec.json.decode(text, type=kind)
    except ValueError as error:
        raise UsageError(f"line {number}: {header} {text[:60]} is invalid; for example: {header} {example}") from error


def write_play(finding: Finding) -> str | None:
    """Return the text of a play that reproduces a finding, or None if a play cannot express the finding's faults."""
    scenario, lines = finding.case.scenario, list[str]()
    if finding.case.lost or (scenario.links is not None and scenario.links.ordered):  # a play's links do neither
        return None
    finding.case.run(record_chosen(ReplayChoices(finding.choices), _play_lines, lines))
    # A process or memory that crashes at time 0 becomes a "crashes" line before all other events. In the play it
    # starts, but crashes before anyone hears from it.
    dead = [_crash_line(fault) for fault in scenario.faults if isinstance(fault, Crash) and fault.at == 0]
    byzantine = tuple(fault for fault in scenario.faults if isinstance(fault, Byzantine))
    headers = write_headers(replace(scenario, faults=byzantine), finding.case.leaderships)
    text = "\n".join((*headers, "", *dead, *lines, ""))
    return next(
        (candidate for candidate in (text, f"{text}{CONTINUE_LINE}\n") if _reproduces(candidate, finding)), None
    )


def write_headers(scenario: Scenario, leaderships: Sequence[OmegaOutput]) -> list[str]:
    """Return the header lines of a play for this scenario."""
    byzantine = [f"p{process}:{reference_to(behaviour)}" for process, behaviour in scenario.byzantine().items()]
    crashes = [str(fault) for fault in scenario.faults if isinstance(fault, Crash) and is_header_fault(fault)]
    # The parser strips comments and collapses whitespace, so escape the characters that it would alter.
    inputs = re.sub(
        r"#|[^\S ]| (?= )", lambda found: f"\\u{ord(found[0]):04x}", msgspec.json.encode(scenario.inputs).decode()
    )
    return [
        f"protocol {reference_to(scenario.protocol)}",
        f"inputs {inputs}",
        f"memories {scenario.memories}",
        f"seed {scenario.seed}",
        *([f"edges {_edges(scenario.graph)}"] if scenario.graph not in (None, complete(scenario.n)) else []),
        *([f"leaders {first_leaders(leaderships, scenario.n)}"] if any(not time for time, _, _ in leaderships) else []),
        *([f"byzantine {','.join(byzantine)}"] if byzantine else []),
        *([f"crash {','.join(crashes)}"] if crashes else []),
    ]


def first_leaders(leaderships: Sequence[OmegaOutput], n: int) -> list[int]:
    """Return the leader that Omega initially names to each process."""
    named = {process: leader for time, process, leader in leaderships if time == 0}
    return [named.get(process, 0) for process in range(n)]


def _reproduces(text: str, finding: Finding) -> bool:
    """Return whether the play in ``text`` violates a check that ``finding`` violates."""
    try:
        course = read_play(text, finding.case.scenario.protocol).run()
    except (UsageError, NoTime):
        return False
    return not {violation.check for violation in course.wrong}.isdisjoint(wrong.check for wrong in finding.wrong)


def _edges(graph: Graph) -> list[list[int]]:
    return [[one, other] for one, those in enumerate(graph.neighbours) for other in those if one < other]


class _PlayChooser:
    """A chooser that follows a play line by line, and afterwards always picks the event that is due first.

    Attributes:
        events: the number of events that the lines have selected so far.
    """

    def __init__(self, lines: Sequence[tuple[int, str]], reigns: Mapping[int, Reign]) -> None:
        self._lines = iter(enumerate(lines, 1))
        self._reigns, self._leading = reigns, ReignChooser(())
        self._current_line = 0, 0, ""
        self.events = 0

    def __call__(self, pending: Sequence[Entry]) -> int:
        while (choice := self._leading.choose(pending)) is None:
            self._check_reign()
            time, numbered_line = next(self._lines, (0, None))
            if numbered_line is None:
                return 0
            self._current_line = time, *numbered_line
            self._leading.begin(time, self._reigns.get(time), pending if time == 1 else ())
            if time not in self._reigns:
                choice = self._find(pending, *numbered_line)
                break
        self.events += 1
        return choice

    def _check_reign(self) -> None:
        """Raise UsageError if the previous line cuts a leader off at a step that the leader never reached."""
        time, number, line = self._current_line
        if time in self._reigns and self._leading.steps < self._reigns[time].steps < UNLIMITED_STEPS:
            raise UsageError(f"line {number}: {line!r}: the leader takes only {self._leading.steps} steps here")

    def _find(self, pending: Sequence[Entry], number: int, line: str) -> int:
        possible = _play_lines(pending)
        if line not in possible:
            listed = "; ".join(one for one in possible if one != OMEGA_ACCURATE_LINE) or "nothing"
            raise UsageError(f"line {number}: {line!r} cannot happen here; possible events: {listed}")
        return possible.index(line)


def _play_lines(pending: Sequence[Entry]) -> list[str]:
    """Return the play line of each pending event, in order. Duplicates get a suffix such as ``(2)``."""
    count: Counter[str] = Counter()
    lines = []
    for entry in pending:
        line = play_line(entry)
        count[line] += 1
        lines.append(line if count[line] == 1 else f"{line} ({count[line]})")
    return lines


_PARTIES = r"((?:[pm]\d{1,6} ?)+)"
_LEADS = re.compile(
    rf"p(\d{{1,6}}) leads(?:, reaches {_PARTIES})?(?:, cut off at step ([1-9]\d?)(?: that reaches {_PARTIES})?)?"
)
_RESTARTS = re.compile(r"p(\d{1,6}) restarts(?: with (\d{1,6}) writes)?")
_EVENT_LINE = re.compile(r"[pm]\d+ -> [pm]\d+: .+|p\d+ (?:wakes|sees a change)(?: \(\d+\))?|omega looks who is up")
"""The pattern of the lines that select a pending event. It excludes the lines that `play_of` turns into faults or
outputs of Omega.
"""


def _crash_line(fault: Crash) -> str:
    return f"{fault.party} crashes"


def play_line(entry: Entry) -> str:
    """Return the play line for an event, without the suffix that distinguishes duplicates."""
    kind, process, other, about = describe_pending(entry)
    if (way := route_of(entry)) is not None:
        label = type(about).__name__ if kind == DELIVERY else f"{OPERATION_NAMES[about.kind]} {about.region}"
        return f"{way[0]} -> {way[1]}: {label}"
    if kind == ELECTED:
        return f"omega names p{other} to p{process}"
    if kind == "crash":
        return _crash_line(about)
    if kind == RESTART:
        return f"p{about.process} restarts" + ("" if about.writes is None else f" with {about.writes} writes")
    own = {
        TIMER: f"p{process} wakes",
        CHANGED: f"p{process} sees a change",
        "stabilise": OMEGA_ACCURATE_LINE,
        "_look": "omega looks who is up",
    }
    return own.get(kind, kind)
