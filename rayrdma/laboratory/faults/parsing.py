"""Reads faults from the text that the commands take."""

from __future__ import annotations

import re
from collections.abc import Iterator

from rayrdma.laboratory.units import TIME, Milliseconds, parse_time
from rayrdma.model.errors import UsageError

from .plan import After, Crash, CrashSet, Down, MachineCrash, Partition, Pause, Restart

_CRASH = re.compile(rf"([pm])(\d+)@(?:([a-z]+):(\d+)|({TIME}))")
_CRASH_SET = re.compile(rf"(random|worst)(?::(\d*\.?\d+))?(?:@(?:([a-z]+):(\d+)|({TIME})(?:-({TIME}):down)?))?")
_DOWN = re.compile(rf"(p\d+(?:-p\d+)?)@({TIME})-({TIME}):down")
_RESTART = re.compile(rf"p(\d+)@({TIME}):restart(?::(\d+))?")
_MACHINE = re.compile(rf"node(\d+)@({TIME})")
_PAUSE = re.compile(rf"p(\d+)@({TIME})-({TIME})")
_PARTITION = re.compile(rf"([^@]+)@({TIME})-({TIME})(?:\+({TIME}))?")
_RANGE = re.compile(r"([pm])(\d{1,5})-\1(\d{1,5})")  # no run has a higher number


def parse_crashes(text: str) -> list[Crash | Restart | Down | MachineCrash]:
    """Parse a list of crashes and restarts, such as ``p0@write:2,m2@0,p1@4:restart,p2@1s-2s:down,node1@3``.

    Raises:
        UsageError: an item is not a valid crash or restart.
    """
    crashes: list[Crash | Restart | Down | MachineCrash] = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        if machine := _MACHINE.fullmatch(part):
            crashes.append(MachineCrash(int(machine[1]), parse_time(machine[2])))
            continue
        if (down := _DOWN.fullmatch(part)) and all(name[1:].isdecimal() for name in _parse_side(down[1])):
            crashes += (Down(int(name[1:]), *_parse_span(down[2], down[3])) for name in _parse_side(down[1]))
            continue
        if restart := _RESTART.fullmatch(part):
            crashes.append(Restart(int(restart[1]), parse_time(restart[2]), int(restart[3]) if restart[3] else None))
            continue
        match = _CRASH.fullmatch(part)
        if match is None:
            raise UsageError(
                f"{part!r} is not a crash; write p0@write:2 (after an operation), m2@0 (at a time), p1@4:restart "
                "(a restart at a time), p1@1s-2s:down (for a while), node1@3 (a whole node) or random:0.6@0 "
                "(a fraction of the processes)"
            )
        kind, number, operation, count, time = match.groups()
        at: float | After = After(operation, int(count)) if operation else parse_time(time)
        crashes.append(Crash(process=int(number), at=at) if kind == "p" else Crash(memory=int(number), at=at))
    return crashes


def parse_crash_sets(text: str, fraction: float | None) -> list[Crash | Restart | Down | MachineCrash | CrashSet]:
    """Parse what `parse_crashes` does, and sets such as ``worst`` or ``random:0.1@swap:3``.

    Args:
        fraction: that of the sets which state none.
    """
    crashes: list[Crash | Restart | Down | MachineCrash | CrashSet] = []
    is_fraction_used = False
    for part in text.split(","):
        if (match := _CRASH_SET.fullmatch(part.strip())) is None:
            crashes += parse_crashes(part)
            continue
        choice, own_fraction, operation, count, time, end = match.groups()
        start, until = _parse_span(time, end) if end else (parse_time(time or 0.0), None)
        at = After(operation, int(count)) if operation else start
        crashes.append(CrashSet(choice, float(own_fraction) if own_fraction else fraction, at, until))
        is_fraction_used |= not own_fraction
    if fraction is not None and not is_fraction_used:
        raise UsageError("--fraction needs --crash random or --crash worst, without a fraction of its own")
    return crashes


def parse_pauses(text: str) -> list[Pause]:
    """Parse a comma-separated list of pauses, such as ``p0@3-9``.

    Raises:
        UsageError: an item is not a valid pause.
    """
    pauses = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        match = _PAUSE.fullmatch(part)
        if match is None:
            raise UsageError(f"{part!r} is not a pause; write p0@3-9 (from time 3 to time 9)")
        process, at, until = match.groups()
        pauses.append(Pause(int(process), *_parse_span(at, until)))
    return pauses


def parse_partitions(text: str) -> list[Partition]:
    """Parse a list of partitions, such as ``p0,m0|p1,p2@1-4; node0|node1@6-8+0.5; node0>node1@1-4``.

    Raises:
        UsageError: an item is not a valid partition.
    """
    partitions = []
    for part in filter(None, (part.strip() for part in text.split(";"))):
        match = _PARTITION.fullmatch(part)
        if match is None:
            raise UsageError(
                f"{part!r} is not a partition; write p0,m0|p1,p2,m1,m2@1-4 (from time 1 to time 4), or end it with "
                "@1-4+2 to add a latency of 2 instead"
            )
        sides, at, until, slow = match.groups()
        named = tuple(tuple(_parse_side(side)) for side in re.split("[|>]", sides))
        late = None if slow is None else parse_time(slow)
        partitions.append(Partition(named, *_parse_span(at, until), late, one_way=">" in sides))
    return partitions


def _parse_side(text: str) -> Iterator[str]:
    """Yield the names on one side of a partition, such as ``p0-p499,m3``."""
    for name in map(str.strip, text.split(",")):
        if (match := _RANGE.fullmatch(name)) and (numbers := range(int(match[2]), int(match[3]) + 1)):
            yield from (f"{match[1]}{number}" for number in numbers)
        else:
            yield name


def _parse_span(at: str, until: str) -> tuple[float, float]:
    """Return the times of a span. A unit at its end, as in ``1-2s``, also applies to a start without one."""
    start, end = parse_time(at), parse_time(until)
    if isinstance(end, Milliseconds) and not isinstance(start, Milliseconds):
        start = parse_time(at + until.lstrip("0123456789."))
    elif isinstance(start, Milliseconds) and not isinstance(end, Milliseconds):
        raise UsageError(f"the end of {at}-{until} has no unit; write it as in 100ms-300ms")
    return start, end
