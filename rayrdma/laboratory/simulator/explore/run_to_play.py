"""Conversion of a recorded run into a *play* (a schedule as text), with the alternative next events at each point.

The run is first replayed event by event, and then run again as a play. A play has no clock, and its Omega changes
leaders only when a line says so. Events that processes caused therefore keep their own lines, while faults and Omega's
events become lines that state their effects.

The conversion is verified: the play is accepted only as far as its trace matches the original, ignoring times.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from msgspec.structs import astuple

from rayrdma.laboratory.faults.plan import Crash, Down
from rayrdma.laboratory.inputs.reference import reference_to
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.engine import Choices, create_kernel
from rayrdma.laboratory.simulator.explore.pending import EFFECT, IN_FLIGHT_KINDS, RESTART, describe_pending
from rayrdma.laboratory.simulator.explore.play import (
    OMEGA_ACCURATE_LINE,
    first_leaders,
    is_header_fault,
    play_line,
    play_of,
    write_headers,
)
from rayrdma.laboratory.simulator.stepper import Entry, ReplayChoices, ScriptedOmega, Stepper
from rayrdma.model.errors import RayrdmaError
from rayrdma.model.graph import complete, graph_from_edges
from rayrdma.model.trace import Crashed, Event, LeaderChanged, Paused, Restarted

OMEGA = "omega"


@dataclass(frozen=True)
class HandledEvent:
    """One handled event of the simulator, or the start of a run, with the part of the trace that it produced.

    Attributes:
        entry: the event, or None for the start of the run.
        older: the number of pending events with the same play line that were created before this one.
        first, last: the bounds of the trace entries that the event produced, as in ``trace[first:last]``.
    """

    entry: Entry | None
    older: int
    first: int
    last: int


@dataclass(frozen=True)
class Option:
    """A line that could come next in a play.

    Attributes:
        line: the text without a suffix such as ``(2)``. Among options with the same text, the one that is ``due`` first
            needs no suffix.
        entry: the pending event, or None for a fault or an output of Omega.
        needs: the processes and memories that must be alive for the line to have an effect. `OMEGA` means that Omega
            must not be accurate yet.
        ends: the member of ``needs`` that this line removes, by crashing it or by making Omega accurate. Empty if none.
    """

    line: str
    entry: Entry | None = None
    needs: tuple[str, ...] = ()
    ends: str = ""

    @property
    def due(self) -> tuple[int, ...]:
        """A sort key that orders options by when their events are due. Empty if the option has no pending event."""
        return self.entry[:2] if self.entry is not None else ()


@dataclass(frozen=True)
class ConvertedPlay:
    """A run converted to a play.

    Attributes:
        headers: the play's header lines.
        lines: the play lines for each `HandledEvent`, as far as the play reproduces the run.
        options: the possible next lines, keyed by the number of handled events that precede them.
        why: a clause that explains why the play stops early. Empty if it covers the whole run.
    """

    headers: Sequence[str]
    lines: Sequence[Sequence[str]]
    options: dict[int, list[Option]]
    why: str


class _StopRun(Exception):
    """Raised by a chooser to stop a run between two events."""


def replay_first_round(
    scenario: Scenario, choices: Choices, see: Callable[[Stepper, HandledEvent], bool]
) -> Sequence[Event]:
    """Replay the first round, and return the trace up to the point where the replay stopped.

    Args:
        see: called at the start of the run and after each handled event. Returning False stops the replay.
    """
    stepper = create_kernel(Stepper, scenario, choices.schedule(), resolution=choices.resolution)
    follow = ReplayChoices(choices.order or ())
    trace, lines = stepper.trace or [], _Lines()
    stepper.trace, stepper.holds_starts, stepper.drains_starts = trace, choices.holds_starts, choices.drains_starts
    coming = HandledEvent(None, 0, 0, 0)

    def choose(pending: Sequence[Entry]) -> int:
        nonlocal coming
        if not see(stepper, replace(coming, last=len(trace))):
            raise _StopRun
        choice = follow(pending)
        alike = lines.alike(pending, lines.of(pending[choice]))
        coming = HandledEvent(pending[choice], sum(entry[1] < pending[choice][1] for entry in alike), len(trace), 0)
        return choice

    with closing(stepper):
        with suppress(_StopRun):
            if choices.order is None:
                stepper.run_with_observer(choose, choices.events)
            else:
                stepper.run_with_chooser(choose, choices.events, choices.loses)
            see(stepper, replace(coming, last=len(trace)))
        return tuple(trace)


def convert_to_play(
    scenario: Scenario,
    choices: Choices,
    happenings: Sequence[HandledEvent],
    trace: Sequence[Event],
    asked: Container[int],
) -> ConvertedPlay:
    """Convert a recorded run to a play.

    Args:
        happenings, trace: the run's handled events and its trace, from `replay_first_round`.
        asked: the points at which to list the possible next lines, each given as a number of handled events.
    """
    if why := _header_limitation(scenario):
        return ConvertedPlay((), (), {}, why)
    header_scenario = replace(scenario, faults=tuple(filter(is_header_fault, scenario.faults)), rounds=1)
    first = first_leaders(choices.leaderships, scenario.n)
    planned, why = _plan(header_scenario, happenings, trace)
    case = play_of(header_scenario, first, list(enumerate((line for lines in planned for line in lines), 1))).case
    stepper = create_kernel(Stepper, case.scenario, ScriptedOmega(case.leaderships, case.stabilises))
    stepper.has_time = False
    lines, verified, options = _Lines(), list[list[str]](), dict[int, list[Option]]()

    def choosing() -> Iterator[int]:
        for happening, bare in zip(happenings, planned, strict=False):
            event_lines = []
            for line in bare:
                pending = stepper.pending()
                alike = lines.alike(pending, line)
                older = happening.older if _is_in_flight(happening.entry) else 0
                if older >= len(alike):
                    return
                entry = sorted(alike, key=lambda entry: entry[1])[older] if _is_in_flight(alike[0]) else alike[0]
                event_lines.append(line if entry is alike[0] else f"{line} ({alike.index(entry) + 1})")
                yield pending.index(entry)
            if not _equal_except_times(
                (stepper.trace or [])[happening.first :], trace[happening.first : happening.last]
            ):
                return
            verified.append(event_lines)
            if len(verified) in asked:
                options[len(verified)] = [
                    *_in_flight_options(stepper, lines),
                    *_fault_options(stepper, header_scenario),
                ]

    chosen = choosing()

    def choose(_: Sequence[Entry]) -> int:
        if (choice := next(chosen, None)) is None:
            raise _StopRun
        return choice

    # The chooser is called once more after the last line, and stops the run. That call always happens, because Omega's
    # stabilisation is still pending: no line selects it.
    with suppress(_StopRun, RayrdmaError), closing(stepper):
        stepper.run_with_chooser(choose)
    if len(verified) < len(planned):
        why = "a play with the same events produces a different run"
    return ConvertedPlay(write_headers(header_scenario, choices.leaderships), verified, options, why)


def _header_limitation(scenario: Scenario) -> str:
    """Return the reason why a play's headers cannot express this scenario, or an empty string if they can."""
    if any(type(value) not in (str, int) for value in scenario.inputs):
        return "the inputs of a play must be strings or integers"
    if scenario.register_bytes is not None:
        return "a play cannot change the register size"
    if scenario.links is not None or scenario.duration is not None:
        return "a play has no links and no duration"
    if any(isinstance(fault, Down) for fault in scenario.faults):
        return "a play cannot keep a process down"
    graph = scenario.graph
    if graph is not None and scenario.protocol.needs_resilience:
        expressible = graph if graph == complete(graph.n) else graph_from_edges(graph.n, ())
        if expressible.resilience != graph.resilience:
            return "a play cannot specify how many crashes a graph tolerates"
    references = [reference_to(scenario.protocol), *map(reference_to, scenario.byzantine().values())]
    for reference in references:
        file, colon, name = reference.rpartition(":")
        if colon and ("<" in name or not Path(file).is_file()):
            return f"a play cannot name the class {name.rpartition('.')[2]}, which is not at the top level of a file"
    for name in (*references, *(region.name for region in scenario.regions())):
        if not name or "#" in name or " ".join(name.split()) != name:
            return f"a play cannot name {name!r}, because comments and extra whitespace are stripped"
    return ""


def _plan(
    header_scenario: Scenario, happenings: Sequence[HandledEvent], trace: Sequence[Event]
) -> tuple[list[list[str]], str]:
    """Return the play lines for each handled event, without suffixes such as ``(2)``.

    Also return the reason why the lines stop early, or an empty string if they cover the whole run.
    """
    doomed, planned = _crashed_by_header(header_scenario), list[list[str]]()
    for happening in happenings:
        entry, events = happening.entry, trace[happening.first : happening.last]
        if entry is None or _is_in_flight(entry):
            planned.append([] if entry is None else [play_line(entry)])
            continue
        match events:
            case [Paused(), *_]:
                return planned, "a play cannot pause a process"
            case [Crashed() | Restarted() as event, *_]:
                party = f"{event.what[0]}{event.number}" if isinstance(event, Crashed) else f"p{event.process}"
                if party in doomed:
                    return planned, f"a play cannot make {party} fail here and also crash at another point"
                if describe_pending(entry)[0] != RESTART:
                    doomed.add(party)
                planned.append([play_line(entry)])
            case _:
                changes = [event for event in events if isinstance(event, LeaderChanged)]
                planned.append([_omega_line(change.leader, change.process) for change in changes])
    return planned, ""


def _crashed_by_header(header_scenario: Scenario) -> set[str]:
    """Return the processes and memories ("p0", "m1") whose crash is declared in the play's headers."""
    return {fault.party for fault in header_scenario.faults if isinstance(fault, Crash)}


def _is_in_flight(entry: Entry | None) -> bool:
    return entry is not None and describe_pending(entry)[0] in IN_FLIGHT_KINDS


def _omega_line(leader: int, process: int) -> str:
    return f"omega names p{leader} to p{process}"


def _equal_except_times(one: Sequence[Event], other: Sequence[Event]) -> bool:
    """Return whether two traces are equal apart from their times."""
    return len(one) == len(other) and all(
        type(this) is type(that) and astuple(this)[1:] == astuple(that)[1:]
        for this, that in zip(one, other, strict=True)
    )


def _in_flight_options(stepper: Stepper, lines: _Lines) -> Iterator[Option]:
    """Yield an option for each in-flight event, except those addressed to a crashed process or memory."""
    for entry in filter(_is_in_flight, stepper.pending()):
        kind, process, memory, _ = describe_pending(entry)
        if not (memory in stepper.world.dead_memories if kind == EFFECT else stepper.processes[process].crashed):
            yield Option(lines.of(entry), entry, (f"m{memory}" if kind == EFFECT else f"p{process}",))


def _fault_options(stepper: Stepper, header_scenario: Scenario) -> Iterator[Option]:
    """Yield an option for each crash, restart and output of Omega that could come next."""
    protocol, doomed = header_scenario.protocol, _crashed_by_header(header_scenario)
    up = [process for process in stepper.processes if not process.crashed]
    memories = [f"m{memory}" for memory in range(header_scenario.memories) if memory not in stepper.world.dead_memories]
    for party in (*(f"p{process.id}" for process in up), *memories):
        if party not in doomed:
            yield Option(f"{party} crashes", needs=(party,), ends=party)
    for process in up:
        party = f"p{process.id}"
        if protocol.recovers and party not in doomed and not process.byzantine:
            yield Option(f"{party} restarts", needs=(party,))
        for leader in range(header_scenario.n - protocol.clients if protocol.elects else 0):
            if leader != process.omega:
                yield Option(_omega_line(leader, process.id), needs=(party, OMEGA))
    if protocol.elects and up:
        yield Option(OMEGA_ACCURATE_LINE, needs=(OMEGA,), ends=OMEGA)


class _Lines:
    """A cache of the play line of each event in one run."""

    def __init__(self) -> None:
        self._known: dict[int, str] = {}

    def of(self, entry: Entry) -> str:
        if entry[1] not in self._known:
            self._known[entry[1]] = play_line(entry)
        return self._known[entry[1]]

    def alike(self, pending: Sequence[Entry], line: str) -> list[Entry]:
        return [entry for entry in pending if self.of(entry) == line]
