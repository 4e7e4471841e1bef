"""Faults as plain data: what fails, how and when. They have the same meaning in the simulator and on Ray.

Times are measured from the start of the run. A plain number counts message delays in the simulator and seconds on Ray.
Text with a unit, such as ``"500ms"``, means the same in both, because one delay stands for a millisecond.

A *party* is a process or a memory (a set of remotely accessible registers). Instead of at a time, a fault may be
triggered right after a party's k-th operation of some type. An operation that a process issued just before it was
killed may still take effect.

A fault of a machine (a node) affects all parties on it. Lost completions and clock skew exist only in the simulator. A
restart restarts the protocol's process, not the Ray actor that hosts it.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, fields, replace
from typing import Any, TypeVar

from rayrdma.laboratory.units import Milliseconds, parse_time
from rayrdma.model.errors import UsageError

from .behaviour import Behaviour
from .listing import list_faults

OPERATIONS = ("read", "write", "permission", "swap", "send", "operation")
"""The operation types that `After` can count. ``operation`` counts all memory operations, and ``send`` messages."""
_TIME_FIELDS = "at", "until", "slow"
F = TypeVar("F")


def _read_text(fault: Any) -> None:
    """Convert the times with a unit. Other text is a likely slip, because the commands take text, and is refused."""
    for field in fields(fault):
        if not isinstance(value := getattr(fault, field.name), str) or "str" in str(field.type):
            continue
        if field.name not in _TIME_FIELDS or "float" not in str(field.type) or not re.fullmatch(r"\d.*[a-z]", value):
            raise UsageError(f"{type(fault).__name__}({field.name}={value!r}) takes no text; pass {field.type}")
        object.__setattr__(fault, field.name, parse_time(value))


def in_plain_times(fault: F, milliseconds_per_unit: float) -> F:
    """Return a fault with each time that has a unit converted to an engine's plain numbers."""
    times = ((name, getattr(fault, name, None)) for name in _TIME_FIELDS)
    plain = {name: time / milliseconds_per_unit for name, time in times if isinstance(time, Milliseconds)}
    return replace(fault, **plain) if plain else fault  # type: ignore[type-var]


@dataclass(frozen=True)
class After:
    """A fault trigger that fires right after the failing party has performed a number of operations.

    Args:
        operation: the type of the operations to count, one of `OPERATIONS`.
        count: the number of the operation after which the fault occurs, counted from 1.
    """

    operation: str
    count: int

    def __post_init__(self) -> None:
        _read_text(self)
        if self.operation not in OPERATIONS:
            raise UsageError(f"there is no operation {self.operation!r} to crash at; use {', '.join(OPERATIONS)}")
        if self.count < 1:
            raise UsageError(f"operations count from 1, so there is no {self.operation}:{self.count}")

    def __str__(self) -> str:
        return f"{self.operation}:{self.count}"


@dataclass(frozen=True)
class Crash:
    """A permanent failure of a process or a memory. Give exactly one of ``process`` and ``memory``.

    Args:
        process: the id of the process that crashes.
        memory: the id of the memory that crashes.
        at: the time of the crash, or an `After` trigger.
    """

    process: int | None = None
    memory: int | None = None
    at: float | After = 0.0

    def __post_init__(self) -> None:
        _read_text(self)
        if (self.process is None) == (self.memory is None):
            raise UsageError("a crash must name either a process or a memory")
        if not isinstance(self.at, After) and not 0 <= self.at < math.inf:
            raise UsageError(f"a crash cannot happen at time {self.at:g}; times count from 0")

    @property
    def party(self) -> str:
        """The name of the process or memory that crashes, such as ``p0`` or ``m1``."""
        return f"m{self.memory}" if self.process is None else f"p{self.process}"

    def __str__(self) -> str:
        at = self.at if isinstance(self.at, After) else f"{self.at:g}"
        return f"{self.party}@{at}"


@dataclass(frozen=True)
class Restart:
    """A crash and immediate restart of a process. Messages in flight to it are still delivered.

    Args:
        process: the id of the process that restarts.
        at: the time of the restart.
        writes: how many of the process's first writes to stable storage survive. None keeps all, and 0 keeps none.
    """

    process: int
    at: float
    writes: int | None = None

    def __post_init__(self) -> None:
        _read_text(self)
        if not 0 <= self.at < math.inf:
            raise UsageError(f"a process cannot restart at time {self.at:g}; times count from 0")
        if self.writes is not None and self.writes < 0:
            raise UsageError(f"a restart cannot keep {self.writes} writes; give 0 or more")

    def __str__(self) -> str:
        return f"p{self.process}@{self.at:g}:restart{'' if self.writes is None else f':{self.writes}'}"


@dataclass(frozen=True)
class Pause:
    """A pause during which a process takes no steps, from time ``at`` to time ``until``."""

    process: int
    at: float
    until: float

    def __post_init__(self) -> None:
        _read_text(self)
        if not 0 <= self.at < self.until < math.inf:
            raise UsageError(f"a pause must end after it starts, so it cannot last from {self.at:g} to {self.until:g}")

    def __str__(self) -> str:
        return f"p{self.process}@{self.at:g}-{self.until:g}"


@dataclass(frozen=True)
class Down:
    """A crash of a process at time ``at``, and its restart with its stable storage at time ``until``.

    The messages that reach it in between are lost. With ``at=0``, the process joins late, which is no restart.
    """

    process: int
    at: float
    until: float

    def __post_init__(self) -> None:
        _read_text(self)
        if not 0 <= self.at < self.until < math.inf:
            raise UsageError(f"a process must come up after it goes down, so not from {self.at:g} to {self.until:g}")

    def __str__(self) -> str:
        return f"p{self.process}@{self.at:g}-{self.until:g}:down"


@dataclass(frozen=True)
class Byzantine:
    """A process that runs a Byzantine behaviour instead of its protocol, from the start of the run.

    Args:
        process: the id of the Byzantine process.
        behaviour: a `Behaviour` subclass, the name of a built-in behaviour, or ``path/to/file.py:ClassName``.

    Raises:
        UsageError: there is no such behaviour, or the class is not a `Behaviour`.
    """

    process: int
    behaviour: type[Behaviour] | str

    def __post_init__(self) -> None:
        _read_text(self)
        if isinstance(self.behaviour, str) and ":" in self.behaviour:  # another node may lack the file
            object.__setattr__(self, "behaviour", self.does)
        if not issubclass(self.does, Behaviour):
            raise UsageError(f"{self.does.__qualname__} is not a behaviour; derive a class from rayrdma.Behaviour")

    @property
    def does(self) -> type[Behaviour]:
        """The behaviour's class."""
        if not isinstance(self.behaviour, str):
            return self.behaviour
        # Imported lazily, because the built-in behaviours import all protocols and most runs do not need them.
        from .byzantine import resolve_behaviour

        return resolve_behaviour(self.behaviour)

    def __str__(self) -> str:
        return f"p{self.process}:{self.does.name}"


@dataclass(frozen=True)
class LostCompletion:
    """A memory operation that takes effect, but whose response never reaches the process.

    The process gets no later responses from that memory either, so to it the memory appears to have crashed. Other
    processes can still see what it wrote.

    Args:
        process: the id of the process that issued the operation.
        memory: the id of the memory.
        at: selects the operation. This process's operations on this memory are counted in the order in which they take
            effect.
    """

    process: int
    memory: int
    at: After

    def __post_init__(self) -> None:
        _read_text(self)
        if self.at.operation == "send":
            raise UsageError(f"fault {self}: a message has no completion; name an operation on the memory")

    def __str__(self) -> str:
        return f"p{self.process}-m{self.memory}@{self.at}"


@dataclass(frozen=True)
class ClockSkew:
    """A process's timers run too fast or too slow, from the start of the run until a given time.

    Args:
        process: the id of the process.
        rate: the clock's speed. At 4, timers fire after a quarter of their duration; at 0.25, after four times it.
        until: the time after which timers are accurate again.
    """

    process: int
    rate: float
    until: float

    def __post_init__(self) -> None:
        _read_text(self)
        if not 0 < self.rate < math.inf:
            raise UsageError(f"a clock cannot run at {self.rate:g} times its rate; give a rate above 0")
        if not 0 < self.until < math.inf:
            raise UsageError(f"clock skew cannot end at time {self.until:g}; give a time after 0")

    def __str__(self) -> str:
        return f"p{self.process}*{self.rate:g}@0-{self.until:g}"


@dataclass(frozen=True)
class Partition:
    """A network partition: parties on different sides cannot reach each other from time ``at`` to ``until``.

    Links are reliable, so anything sent during the partition is delivered when it ends.

    Args:
        sides: the parties on each side: processes ("p0"), memories ("m2"), or nodes with everything on them ("node1").
            A party that is on no side can reach all others.
        slow: if set, the links between the sides are not cut but have this much extra latency.
        one_way: if True, only traffic from the first side to the second is affected.
    """

    sides: tuple[tuple[str, ...], ...]
    at: float
    until: float
    slow: float | None = None
    one_way: bool = False

    def __post_init__(self) -> None:
        _read_text(self)
        if any(isinstance(side, str) or not all(isinstance(party, str) for party in side) for side in self.sides):
            raise UsageError('each side of a partition is a tuple of names, as in (("p0",), ("p1", "node2"))')
        named = Counter(party for side in self.sides for party in side)
        if len(self.sides) < 2 or not all(self.sides):
            raise UsageError(f"fault {self}: a partition needs at least two sides, as in p0,m0|p1,p2,m1,m2@1-4")
        if self.one_way and len(self.sides) > 2:
            raise UsageError(f"fault {self}: a one-way partition has exactly two sides, as in node0>node1@1-4")
        for party in named:
            if _PARTY.fullmatch(party) is None:
                raise UsageError(
                    f"fault {self}: {party!r} is not a valid name; use p0 (a process), m0 (a memory) or node0"
                )
            if named[party] > 1:
                raise UsageError(f"fault {self} names {party} twice; list it only once")
        if not 0 <= self.at < self.until < math.inf:
            raise UsageError(
                f"a partition must end after it starts, so it cannot last from {self.at:g} to {self.until:g}"
            )
        if self.slow is not None and not 0 < self.slow < math.inf:
            raise UsageError(f"fault {self}: a slow link needs extra latency; give more than +0")

    def parts(self, one: str, other: str) -> bool:
        """Return whether the partition affects traffic from ``one`` to ``other``."""
        sides = [side for side in self.sides if one in side or other in side]
        return len(sides) == 2 and not (self.one_way and other in sides[0])

    def late(self, now: float) -> float:
        """Return the extra latency of affected traffic sent at time ``now``, or 0 if the partition is inactive."""
        if not self.at <= now < self.until:
            return 0.0
        return self.until - now if self.slow is None else self.slow

    def __str__(self) -> str:
        slow = "" if self.slow is None else f"+{self.slow:g}"
        sides = (">" if self.one_way else "|").join(map(",".join, self.sides))
        return f"{sides}@{self.at:g}-{self.until:g}{slow}"


@dataclass(frozen=True)
class MachineCrash:
    """A crash of a node, together with all processes and memories on it.

    Args:
        machine: the node's number.
        at: the time of the crash.
    """

    machine: int
    at: float = 0.0

    def __post_init__(self) -> None:
        _read_text(self)

    def __str__(self) -> str:
        return f"node{self.machine}@{self.at:g}"


@dataclass(frozen=True)
class CrashSet:
    """A crash of many processes, which are chosen from the run's seed as in ``rayrdma scale``. Their memories survive.

    Args:
        choice: ``random`` chooses among the processes that have no other crash and are not Byzantine. ``worst`` needs a
            topology, and searches for the survivors that reach the fewest memories, so a worse set may exist.
        fraction: the fraction of all processes that crash. With ``worst``, None means as many as the graph is known to
            tolerate.
        at: the time of the crashes, or an `After` trigger, for which each process counts its own operations.
        until: if set, the processes are only `Down`, and come up at this time.
    """

    choice: str
    fraction: float | None = None
    at: float | After = 0.0
    until: float | None = None

    def __post_init__(self) -> None:
        _read_text(self)
        if self.choice not in ("random", "worst"):
            raise UsageError(f'a set of crashes is "random" or "worst", not {self.choice!r}')
        if self.choice == "random" and self.fraction is None:
            raise UsageError("random crashes need the fraction of the processes that crash, as in random:0.6")
        if self.until is not None and isinstance(self.at, After):
            raise UsageError("processes go down at a time, not after an operation; write random:0.3@100-300:down")

    def __str__(self) -> str:
        fraction = "" if self.fraction is None else f":{self.fraction:g}"
        until = "" if self.until is None else f"-{self.until:g}:down"
        return f"{self.choice}{fraction}@{self.at if isinstance(self.at, After) else f'{self.at:g}'}{until}"

    def is_unmet_by(self, crashed: int) -> bool:
        """Return whether the set asks for crashes and has selected nobody. A fraction of 0 asks for none."""
        return not crashed and self.fraction != 0


Fault = Crash | Restart | Down | Pause | Byzantine | LostCompletion | ClockSkew | Partition

_PARTY = re.compile(r"([pm]|node)(\d+)")


def expand_node_faults(faults: Iterable[Fault | MachineCrash], machines: Sequence[Sequence[str]]) -> Iterator[Fault]:
    """Yield the faults, with each node replaced by the processes and memories on it.

    Args:
        machines: the parties on each node, such as "p0" or "m2". Empty if the number of nodes was not specified.

    Raises:
        UsageError: a fault names a node that does not exist.
    """

    def parties(fault: Fault | MachineCrash, machine: int) -> Sequence[str]:
        if not machines:
            raise UsageError(f"fault {fault} names a node; give the number of nodes (--machines 3)")
        if not 0 <= machine < len(machines):
            there = f"node0 to node{len(machines) - 1}" if len(machines) > 1 else "only node0"
            raise UsageError(f"fault {fault} names node{machine}, but the run has {there}")
        return machines[machine]

    for fault in faults:
        if isinstance(fault, MachineCrash):
            for party in parties(fault, fault.machine):
                number = int(party[1:])
                yield Crash(process=number, at=fault.at) if party[0] == "p" else Crash(memory=number, at=fault.at)
        elif isinstance(fault, Partition):
            sides = [
                [there for name in side for there in (parties(fault, int(name[4:])) if name[0] == "n" else [name])]
                for side in fault.sides
            ]
            yield replace(fault, sides=tuple(map(tuple, sides)))
        else:
            yield fault


def check_faults(faults: Iterable[Fault], processes: int, memories: int) -> None:
    """Raise UsageError if a fault names a party that does not exist, or duplicates or overlaps another fault."""
    known: set[str] = set()
    stops: dict[int, list[Pause | Down | Restart]] = {}
    for fault in faults:
        if isinstance(fault, str):
            raise UsageError("a fault is given as text; pass a list of objects, such as [Crash(process=0)]")
        for kind, number, count in _named_parties(fault, processes, memories):
            if not 0 <= number < count:
                available = f"{kind[0]}0 to {kind[0]}{count - 1}" if count else "none"
                raise UsageError(
                    f"fault {list_faults([str(fault)])} names {kind} {number}, but the run has {available}"
                )
        duplicate_error = ""
        match fault:
            case Crash(process, memory):
                party = f"process {process}" if memory is None else f"memory {memory}"
                duplicate_error = f"{party} cannot crash twice; remove one of the crashes"
                if memory is not None and isinstance(fault.at, After) and fault.at.operation == "send":
                    raise UsageError(f"fault {fault}: a memory sends no messages")
            case Byzantine(process):
                duplicate_error = f"process {process} is given two behaviours; write one class that does both"
            case LostCompletion(process, memory):
                duplicate_error = f"process {process} cannot lose memory {memory} twice; remove one of the faults"
            case ClockSkew(process):
                duplicate_error = f"the clock of process {process} is given two rates; give one"
            case Pause() | Down() | Restart():
                for other in stops.setdefault(fault.process, []):
                    _refuse_overlap(other, fault)
                stops[fault.process].append(fault)
        if duplicate_error and duplicate_error in known:
            raise UsageError(duplicate_error)
        known.add(duplicate_error)


def _refuse_overlap(one: Pause | Down | Restart, other: Pause | Down | Restart) -> None:
    kinds = {type(one), type(other)}
    if Restart in kinds and Down not in kinds:  # a paused process restarts when it resumes
        return
    if one.at <= getattr(other, "until", other.at) and other.at <= getattr(one, "until", one.at):
        what = "pauses" if kinds == {Pause} else "faults"
        raise UsageError(f"{what} {one} and {other} overlap; merge them, or leave time in between")


def _named_parties(fault: Fault, processes: int, memories: int) -> Iterator[tuple[str, int, int]]:
    """Yield (type, id, number of parties of that type in the run) for each party that a fault names."""
    if isinstance(fault, Partition):
        for party in (party for side in fault.sides for party in side):
            yield ("process", int(party[1:]), processes) if party[0] == "p" else ("memory", int(party[1:]), memories)
        return
    if fault.process is not None:
        yield "process", fault.process, processes
    memory = fault.memory if isinstance(fault, Crash | LostCompletion) else None
    if memory is not None:
        yield "memory", memory, memories
