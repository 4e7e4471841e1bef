"""The input of a check (`Observation`), and helpers for reading a trace."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import wraps
from typing import Any, TypeVar

from rayrdma.laboratory.costs import RoundCosts
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.samples import Samples
from rayrdma.model.graph import Graph
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value
from rayrdma.model.trace import Decided, Event, Noted
from rayrdma.model.violation import Violation

__all__ = ["Check", "Observation", "Violation", "cached_per_observation", "events", "notes"]

E = TypeVar("E", bound=Event)
T = TypeVar("T")


class Holdup(Enum):
    """Why a round on Ray had not come to rest at its timeout."""

    STILL_ACTIVE = auto()
    """Processes were still taking steps, or messages were still on their way."""
    SLOW_ACTOR = auto()
    """An actor did not report in time."""
    OWN_CODE = auto()
    """A process's own code did not return."""


@dataclass(frozen=True)
class Observation:
    """The record of one finished instance of a protocol.

    Attributes:
        protocol: the protocol's class.
        n: the number of processes.
        memories: the number of memories.
        regions: the regions that every memory has.
        graph: which process can reach which memory, or None if every process can reach every memory.
        inputs: the value that each process proposed.
        decisions: all decisions in time order, including those of processes that crashed later.
        undecided: the live processes that have not decided although no further event is possible, each with what it is
            waiting for. Only meaningful if the run was required to terminate.
        absent: the live processes whose decision the run did not wait for, each with the reason.
        trace: all events, in an order in which they could have happened. A protocol's own check that reads it in a run
            without one is reported as not run.
        byzantine: the Byzantine processes. Invariants do not constrain them, and they make no decisions.
        survivors: the correct processes that are alive at the end. Empty unless the run ended with no further event
            possible and a majority of the memories still responding.
        signatures: (signatures created, signatures verified) for each process that used any.
        rounds_taken: in a randomised protocol, the highest number of rounds that a process took to decide; otherwise 0.
        refused_by_devices: the number of operations that the memories' devices refused, for each process, correct or
            Byzantine, that had any refused.
        log: the events that processes observed in a live run, if they recorded them. Effects on memories are missing.
        derived: results that several checks share.
        crashed: the processes that have crashed or restarted.
        crashed_memories: the memories that have crashed.
        ended: whether nothing more could happen. A search also checks the beginnings of runs, so a check that demands
            an event must pass while this is False.
        stopped_at: the time since its start at which the round was stopped, or None if it came to rest.
        live: whether the run was on Ray, where times are in seconds. In the simulator they are in delays.
        unknown: the names of the attributes that the run could not determine, each with the reason.
        losses: one line for each process, memory, node or link that the run has lost so far without a planned fault.
        finished: the live correct processes that have done all that the round requires, with or without a decision.
        holdup: why a round on Ray had not come to rest at its timeout, or None.
        late: if there is a holdup, the processes that had not finished or were held up, each with what it waited for.
        samples: the numbers that correct processes have noted, by name. A name that nobody has noted is missing.
        duration: the duration that the run was given, in milliseconds, or None.
        has_run_its_duration: whether the round was stopped because that had passed.
        links: the run's `Links`, or None.
        clock_error: by how many milliseconds the times of two processes' simultaneous samples can differ.
    """

    protocol: type[Protocol]
    n: int
    memories: int
    regions: Sequence[Region]
    inputs: Sequence[Value]
    decisions: Sequence[Decided]
    undecided: Mapping[int, str] = field(default_factory=dict)
    absent: Mapping[int, str] = field(default_factory=dict)
    trace: Sequence[Event] | None = None
    byzantine: frozenset[int] = frozenset()
    survivors: frozenset[int] = frozenset()
    signatures: Mapping[int, tuple[int, int]] = field(default_factory=dict)
    rounds_taken: int = 0
    refused_by_devices: Mapping[int, int] = field(default_factory=dict)
    log: Sequence[Event] = ()
    graph: Graph | None = None
    derived: dict[Any, Any] = field(default_factory=dict, repr=False, compare=False)
    crashed: frozenset[int] = frozenset()
    crashed_memories: frozenset[int] = frozenset()
    ended: bool = True
    live: bool = False
    unknown: Mapping[str, str] = field(default_factory=dict)
    losses: Sequence[str] = ()
    finished: frozenset[int] = frozenset()
    holdup: Holdup | None = None
    late: Mapping[int, str] = field(default_factory=dict)
    stopped_at: float | None = None
    samples: Mapping[str, Samples] = field(default_factory=dict)
    duration: float | None = None
    has_run_its_duration: bool = False
    links: Links | None = None
    clock_error: float = 0.0
    # A function, because only a result needs the costs, and only those of its last round.
    _count_costs: Callable[[], RoundCosts] | None = field(default=None, repr=False, compare=False)
    # The first events of a long simulated round, on which the simulator checks itself. None in any other round.
    _beginning: Sequence[Event] | None = field(default=None, repr=False, compare=False)
    # The correct processes that have not crashed for good. Unlike the survivors, they are known in any round.
    _alive: Sequence[int] = field(default=(), repr=False, compare=False)
    # Why the round was stopped for lack of memory, or an empty string.
    _shortage: str = field(default="", repr=False, compare=False)


def cached_per_observation(work: Callable[[Observation], T]) -> Callable[[Observation], T]:
    """Cache a function's result on the observation, so that all checks share one computation."""

    @wraps(work)
    def look(observation: Observation) -> T:
        derived = observation.derived
        if work not in derived:
            derived[work] = work(observation)
        found: T = derived[work]
        return found

    return look


def events(observation: Observation, kind: type[E]) -> list[tuple[int, E]]:
    """Return (trace position, event) for all events of one type."""
    derived = observation.derived
    if kind not in derived:  # each type on demand, because the pairs take as much memory as the events
        derived[kind] = [pair for pair in enumerate(observation.trace or ()) if type(pair[1]) is kind]
    found: list[tuple[int, E]] = derived[kind]
    return found


def notes(observation: Observation, what: str) -> list[tuple[int, Noted]]:
    """Return (trace position, note) for all notes that correct processes recorded under the label ``what``."""
    return _notes(observation).get(what, [])


@cached_per_observation
def _notes(observation: Observation) -> dict[str, list[tuple[int, Noted]]]:
    noted: dict[str, list[tuple[int, Noted]]] = {}
    for position, event in events(observation, Noted):
        if event.process not in observation.byzantine:
            noted.setdefault(event.what, []).append((position, event))
    return noted


Check = Callable[[Observation], Violation | None]
"""A check returns the first violation that it finds, or None if there is none."""
