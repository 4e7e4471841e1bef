"""A schedule as text, a line an event: to be read, changed and run again. After its last line nothing more happens.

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

A process wakes when a timer of it goes off. With ``and so on`` the common case follows. Where several events that are
under way have the same line, the second one that is due has a ``(2)`` behind it.

``p2 restarts`` with what is in its stable storage, or ``p2 restarts with 0 writes`` without it.

One line may tell many events, all that can happen while a process leads::

    p0 leads                                                 # and reaches everybody
    p1 leads, reaches p2 m0                                  # nobody else hears of it
    p0 leads, reaches p1, cut off at step 2                  # its second kind of message or operation reaches nobody
    p1 leads, reaches p2, cut off at step 2 that reaches m0

Above the events, ``byzantine p0:equivocate`` makes a process Byzantine, and ``leaders [0, 1, 1]`` says whom Omega names
to each process at first. ``edges [[0, 1], [1, 2]]`` says who reaches whose memory, if each process has one.
``crash p0@write:2,m2@0`` tells the crashes that no line can: in the midst of a step, and before the start.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from rayrdma.faults.plan import After, Byzantine, Crash, Fault, Restart, parse_crashes
from rayrdma.inputs.reference import parse_byzantine, refer, resolve
from rayrdma.inputs.scenario import Scenario, check_size
from rayrdma.model.errors import UsageError
from rayrdma.model.graph import Graph, complete, joined
from rayrdma.model.operations import NAMES
from rayrdma.model.protocol import Protocol
from rayrdma.simulator.schedule import OmegaOutput
from rayrdma.simulator.stepper import Entry, Follow

from .case import EVENT_LIMIT, Case, Course
from .choosers import telling
from .hunt import Finding
from .pending import CHANGED, DELIVERY, ELECTED, RESTART, TIMER, due, way_of, what
from .reigns import FAR, Reign, Reigns

GO_ON = "and so on"
ACCURATE = "omega is accurate"
NEVER = 1_000_000
"""Until when Omega does not become accurate, if no line says so and other things can happen."""
MOST = 1_000
"""The most processes of a play."""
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
"""What may be said above the events: its type, and an example."""


@dataclass(frozen=True)
class Play:
    """A schedule that somebody wrote.

    Attributes:
        lines: the number and the text of each line of an event.
        reigns: what those lines say that tell many events, by their places from 1 on.
    """

    case: Case
    lines: Sequence[tuple[int, str]]
    reigns: Mapping[int, Reign]

    def run(self) -> Course:
        """Run it.

        Raises:
            UsageError: an event can not happen there, or a behaviour does not fit the protocol.
        """
        course = self.case.run(_Told(self.lines, self.reigns))
        if course.misfit is not None:
            raise course.misfit
        return course


def read_play(text: str, protocol: type[Protocol] | None = None) -> Play:
    """Parse a play.

    Args:
        protocol: instead of the one that it names.
    Raises:
        UsageError: it says nothing that makes sense; the message names the line.
    """
    told: dict[str, Any] = {}
    lines: list[tuple[int, str]] = []
    for number, line in enumerate(text.splitlines(), 1):
        line = " ".join(line.partition("#")[0].split())
        header, _, value = line.partition(" ")
        if lines and lines[-1][1] == GO_ON and line:
            raise UsageError(f"line {lines[-1][0]}: nothing can follow {GO_ON!r}; leave out what does, or that line")
        if header in HEADERS and not lines:
            if header in told:
                raise UsageError(f"line {number}: {header} is said twice; once is enough")
            told[header] = _value(number, header, value)
        elif line:
            lines.append((number, line))
    if "protocol" not in told:
        raise UsageError(f"a play begins with its protocol, as in: protocol {HEADERS['protocol'][1]}")
    protocol = protocol or resolve(told["protocol"])
    inputs = tuple(told.get("inputs", ["a", "b", "c"]))
    n = len(inputs)
    if n > MOST:
        raise UsageError(f"a play of {n} processes is too long to be told; {MOST} are the most")
    memories = told.get("memories", n if protocol.needs_graph else 3 * protocol.needs_memories)
    check_size(n, memories)
    first = told.get("leaders", [0] * n)
    if len(first) != n or not all(0 <= leader < n for leader in first):
        raise UsageError(f"leaders {first} makes no sense; for {n} processes say {n} numbers below {n}")
    faults: list[Fault] = [*parse_byzantine(told.get("byzantine", ""))]
    for crash in parse_crashes(told.get("crash", "")):
        if not (isinstance(crash, Crash) and has_no_line(crash)):
            raise UsageError(
                f"crash {crash} makes no sense in a play, which has no clock; say it as in: crash "
                f"{HEADERS['crash'][1]}, or among the events: p0 crashes"
            )
        faults.append(crash)
    graph = None
    if "edges" in told and not protocol.needs_graph:
        raise UsageError(f"{protocol.name} runs on no shared-memory graph; leave out 'edges'")
    if protocol.needs_graph:
        graph = joined(n, told["edges"]) if "edges" in told else complete(n)
    scenario = Scenario(protocol, inputs, memories, tuple(faults), told.get("seed", 0), graph=graph)
    return play_of(scenario, first, lines)


def has_no_line(fault: Fault) -> bool:
    """Whether a play tells this fault above its events."""
    return isinstance(fault, Byzantine) or (isinstance(fault, Crash) and (isinstance(fault.at, After) or fault.at == 0))


def play_of(scenario: Scenario, first: Sequence[int], lines: Sequence[tuple[int, str]]) -> Play:
    """The play with these numbered lines, in which Omega names ``first`` to the processes at the start.

    Raises:
        UsageError: a line makes no sense.
    """
    protocol, n, memories, faults = scenario.protocol, scenario.n, scenario.memories, list(scenario.faults)
    leaderships = [OmegaOutput(0, process, leader) for process, leader in enumerate(first)]
    accurate = NEVER
    reigns: dict[int, Reign] = {}
    for time, (number, line) in enumerate(lines, 1):
        if crashes := re.fullmatch(r"([pm])(\d{1,6}) crashes", line):
            party = {"p": "process", "m": "memory"}[crashes[1]]
            faults.append(Crash(**{party: int(crashes[2])}, at=time))
        elif restarts := _RESTARTS.fullmatch(line):
            if _crashes(faults, int(restarts[1])):
                raise UsageError(f"line {number}: p{restarts[1]} has crashed for ever; say only that it restarts")
            faults.append(Restart(int(restarts[1]), time, int(restarts[2]) if restarts[2] else None))
        elif names := re.fullmatch(r"omega names p(\d{1,6}) to p(\d{1,6})", line):
            leader, process = map(int, names.groups())
            if max(leader, process) >= n:
                raise UsageError(f"line {number}: there is no process p{max(leader, process)}, only p0 to p{n - 1}")
            leaderships.append(OmegaOutput(time, process, leader))
        elif leads := _LEADS.fullmatch(line):
            if _crashes(faults, int(leads[1])):
                raise UsageError(f"line {number}: p{leads[1]} can not lead, for it has crashed")
            reigns[time] = _reign(number, leads, [f"p{process}" for process in range(n)], memories)
            if protocol.elects:
                leaderships += [OmegaOutput(time, process, reigns[time].leader) for process in range(n)]
        elif re.match(r"p\d+ leads", line):
            raise UsageError(f"line {number}: say it as in: p0 leads, reaches p1 m0, cut off at step 2 that reaches m0")
        elif line == ACCURATE:
            accurate = time
        elif not _KNOWN.fullmatch(line) and line != GO_ON:
            raise UsageError(f"line {number}: {line[:60]!r} is no line of a play; say it as in: {EXAMPLES}")
    scenario = replace(scenario, faults=tuple(faults))
    goes_on = bool(lines) and lines[-1][1] == GO_ON
    case = Case(scenario, tuple(leaderships), accurate, EVENT_LIMIT if goes_on or reigns else len(lines))
    if reigns and not goes_on:
        chooses = _Told(lines, reigns)
        case.run(chooses)  # to see how many events these lines are
        case = replace(case, events=chooses.events)
    play = Play(case, lines[:-1] if goes_on else lines, reigns)
    return _without_waiting(play) if goes_on and accurate == NEVER else play


def _without_waiting(play: Play) -> Play:
    """The same events, but Omega becomes accurate right after all else is over: times stay small enough to be read."""
    times: list[int] = []
    play.case.run(telling(_Told(play.lines, play.reigns), lambda pending: [due(entry) for entry in pending], times))
    if NEVER not in times:
        return play
    return replace(play, case=replace(play.case, stabilises=max(times[: times.index(NEVER)], default=0) + 1))


def _crashes(faults: Sequence[Fault], process: int) -> bool:
    return any(isinstance(fault, Crash) and fault.process == process for fault in faults)


def _reign(number: int, leads: re.Match[str], processes: Sequence[str], memories: int) -> Reign:
    """The reign that a line like ``p0 leads, reaches p1`` tells."""
    there = {*processes, *(f"m{memory}" for memory in range(memories))}
    leader, reaches, step, last = leads.groups()
    named = {f"p{leader}", *(reaches or "").split(), *(last or "").split()}
    if unknown := sorted(named - there):
        raise UsageError(f"line {number}: there is no {unknown[0]}, only {', '.join(sorted(there))}")
    side = frozenset((f"p{leader}", *reaches.split())) if reaches else frozenset(there)
    return Reign(int(leader), side, int(step) if step else FAR, frozenset((last or "").split()), late=False)


def _value(number: int, header: str, text: str) -> Any:
    kind, example = HEADERS[header]
    try:
        return text if kind is str else msgspec.json.decode(text, type=kind)
    except ValueError as error:
        raise UsageError(
            f"line {number}: {header} {text[:60]} makes no sense; say it as in: {header} {example}"
        ) from error


def write_play(finding: Finding) -> str | None:
    """A finding as a text that shows the same; None where its faults are none that a play can tell."""
    scenario, lines = finding.case.scenario, list[str]()
    finding.case.run(telling(Follow(finding.choices), _say_all, lines))
    # In a play everybody begins: who was dead from the start crashes before anybody hears of it.
    dead = [_crashing(fault) for fault in scenario.faults if isinstance(fault, Crash) and fault.at == 0]
    liars = tuple(fault for fault in scenario.faults if isinstance(fault, Byzantine))
    headers = write_headers(replace(scenario, faults=liars), finding.case.leaderships)
    text = "\n".join((*headers, "", *dead, *lines, ""))
    return next((told for told in (text, f"{text}{GO_ON}\n") if _shows(told, finding)), None)


def write_headers(scenario: Scenario, leaderships: Sequence[OmegaOutput]) -> list[str]:
    """What stands above the events of a play."""
    lies = [f"p{process}:{refer(behaviour)}" for process, behaviour in scenario.byzantine().items()]
    crashes = [str(fault) for fault in scenario.faults if isinstance(fault, Crash) and has_no_line(fault)]
    # Who reads a play drops comments, and takes any white space for one blank.
    inputs = re.sub(
        r"#|[^\S ]| (?= )", lambda found: f"\\u{ord(found[0]):04x}", msgspec.json.encode(scenario.inputs).decode()
    )
    return [
        f"protocol {refer(scenario.protocol)}",
        f"inputs {inputs}",
        f"memories {scenario.memories}",
        f"seed {scenario.seed}",
        *([f"edges {_edges(scenario.graph)}"] if scenario.graph not in (None, complete(scenario.n)) else []),
        *([f"leaders {first_leaders(leaderships, scenario.n)}"] if any(not time for time, _, _ in leaderships) else []),
        *([f"byzantine {','.join(lies)}"] if lies else []),
        *([f"crash {','.join(crashes)}"] if crashes else []),
    ]


def first_leaders(leaderships: Sequence[OmegaOutput], n: int) -> list[int]:
    """Whom Omega names to each process at the start."""
    named = {process: leader for time, process, leader in leaderships if time == 0}
    return [named.get(process, 0) for process in range(n)]


def _shows(text: str, finding: Finding) -> bool:
    """Whether this play goes wrong by the same check."""
    try:
        course = read_play(text, finding.case.scenario.protocol).run()
    except UsageError:
        return False
    return not {violation.check for violation in course.wrong}.isdisjoint(wrong.check for wrong in finding.wrong)


def _edges(graph: Graph) -> list[list[int]]:
    return [[one, other] for one, those in enumerate(graph.neighbours) for other in those if one < other]


class _Told:
    """Chooses what one line after the other says; then the common case.

    Attributes:
        events: that the lines told so far.
    """

    def __init__(self, lines: Sequence[tuple[int, str]], reigns: Mapping[int, Reign]) -> None:
        self._lines = iter(enumerate(lines, 1))
        self._reigns, self._leading = reigns, Reigns(())
        self._told = 0, 0, ""
        self.events = 0

    def __call__(self, pending: Sequence[Entry]) -> int:
        while (choice := self._leading.choose(pending)) is None:
            self._check_reign()
            time, told = next(self._lines, (0, None))
            if told is None:
                return 0
            self._told = time, *told
            self._leading.begin(time, self._reigns.get(time), pending if time == 1 else ())
            if time not in self._reigns:
                choice = self._find(pending, *told)
                break
        self.events += 1
        return choice

    def _check_reign(self) -> None:
        """Raise UsageError if the line before told of a reign, and its leader did not get as far as that says."""
        time, number, line = self._told
        if time in self._reigns and self._leading.steps < self._reigns[time].steps < FAR:
            raise UsageError(f"line {number}: {line!r}: its leader takes only {self._leading.steps} steps there")

    def _find(self, pending: Sequence[Entry], number: int, line: str) -> int:
        possible = _say_all(pending)
        if line not in possible:
            there = "; ".join(one for one in possible if one != ACCURATE) or "nothing"
            raise UsageError(f"line {number}: {line!r} can not happen there; what can is: {there}")
        return possible.index(line)


def _say_all(pending: Sequence[Entry]) -> list[str]:
    """The lines for the events that may come next, in their order."""
    count: Counter[str] = Counter()
    lines = []
    for entry in pending:
        line = say(entry)
        count[line] += 1
        lines.append(line if count[line] == 1 else f"{line} ({count[line]})")
    return lines


_PARTIES = r"((?:[pm]\d{1,6} ?)+)"
_LEADS = re.compile(
    rf"p(\d{{1,6}}) leads(?:, reaches {_PARTIES})?(?:, cut off at step ([1-9]\d?)(?: that reaches {_PARTIES})?)?"
)
_RESTARTS = re.compile(r"p(\d{1,6}) restarts(?: with (\d{1,6}) writes)?")
_KNOWN = re.compile(r"[pm]\d+ -> [pm]\d+: .+|p\d+ (?:wakes|sees a change)(?: \(\d+\))?|omega looks who is up")
"""Lines of events; the others are above."""


def _crashing(fault: Crash) -> str:
    return f"{fault}".partition("@")[0] + " crashes"


def say(entry: Entry) -> str:
    """The line for an event, if no other one that is under way has the same."""
    kind, process, other, about = what(entry)
    if (way := way_of(entry)) is not None:
        said = type(about).__name__ if kind == DELIVERY else f"{NAMES[about.kind]} {about.region}"
        return f"{way[0]} -> {way[1]}: {said}"
    if kind == ELECTED:
        return f"omega names p{other} to p{process}"
    if kind == "crash":
        return _crashing(about)
    if kind == RESTART:
        return f"p{about.process} restarts" + ("" if about.writes is None else f" with {about.writes} writes")
    own = {
        TIMER: f"p{process} wakes",
        CHANGED: f"p{process} sees a change",
        "stabilise": ACCURATE,
        "_look": "omega looks who is up",
    }
    return own.get(kind, kind)
