"""Checks that a trace is a valid run of the message-and-memory (M&M) model with permissions (P19, section 3).

The memories are replayed here from the model's definition. The code is deliberately independent of
`rayrdma.model.memory`, so that a bug in one is exposed by the other.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

from rayrdma.model.equality import swap_matches
from rayrdma.model.graph import Graph
from rayrdma.model.operations import (
    CHANGE_PERMISSION,
    COMPARE_AND_SWAP,
    LOCAL_STEP_KINDS,
    OPERATION_DELAYS,
    OPERATION_NAMES,
    READ,
    READ_RANGE,
    READ_REGION,
    WRITE,
    WRITE_RANGE,
)
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission
from rayrdma.model.regions import Region
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Delivered,
    Event,
    Issued,
    Lost,
    Paused,
    Responded,
    Resumed,
    Sent,
    TookEffect,
    WentDown,
    is_same,
    remove_same,
)

from .observation import Check, Observation, Violation, cached_per_observation

RANGE_OPERATIONS = READ_RANGE, WRITE_RANGE
ROUNDING = 5e-7
"""Half of the simulator's shortest time. A sum of fractional times may be wrong by less than this."""
PROCESS_STEP_EVENTS = Issued | Responded | Sent | Delivered | Decided
"""The event types that represent a step taken by a process."""


class Effect(NamedTuple):
    """A memory operation from the trace, together with the result that the model's definition requires.

    Attributes:
        event: the operation and its response, as recorded in the trace.
        permission: the region's permission just before the operation.
        response: the response that the memory should have given.
        after: the region's permission just after the operation.
        legal: True if the operation is a permission change that the region's policy allowed.
    """

    event: TookEffect
    permission: Permission
    response: Any
    after: Permission
    legal: bool


@cached_per_observation
def replay(observation: Observation) -> list[Effect]:
    """Replay the trace's memory operations in order, and return each with its expected result."""
    return list(_replay(observation))


@cached_per_observation
def _event_types(observation: Observation) -> set[type]:
    return set(map(type, observation.trace or ()))


def _trace_if_it_has(observation: Observation, *kinds: type) -> Sequence[Any]:
    """Return the trace, or no events if it has none of these types, without which a check would find nothing."""
    trace = observation.trace or ()
    return () if _event_types(observation).isdisjoint(kinds) else trace


def _replay(observation: Observation) -> Iterator[Effect]:
    regions = {region.name: region for region in observation.regions}
    permissions: dict[tuple[int, str], Permission] = {}
    registers: dict[tuple[int, str, int], Any] = {}
    for event in _trace_if_it_has(observation, TookEffect):
        if type(event) is not TookEffect:
            continue
        process, memory, name, kind = event.process, event.memory, event.region, event.operation
        region = regions[name]
        permission = after = permissions.get((memory, name), region.permission)
        reachable = _reaches(observation.graph, process, memory)
        may_read = reachable and (process in permission.read or process in permission.readwrite)
        may_write = reachable and (process in permission.write or process in permission.readwrite)
        response: Any = NAK
        legal = False
        if region.covers:
            if kind is CHANGE_PERMISSION:
                response = None
            elif (
                reachable
                and kind is READ_REGION
                and all(_may_read(process, permissions, memory, regions[c]) for c in region.covers)
            ):
                response = tuple(
                    registers.get((memory, covered, register))
                    for covered in region.covers
                    for register in range(regions[covered].registers)
                )
        elif kind is CHANGE_PERMISSION:
            response = None
            named = event.argument.readers | event.argument.write
            legal = all(_reaches(observation.graph, p, memory) for p in (process, *named)) and region.legal_change(
                process, name, permission, event.argument
            )
            if legal:
                after = permissions[memory, name] = event.argument
        elif kind is WRITE:
            if may_write:
                response = ACK
                registers[memory, name, event.register] = event.argument
        elif kind is WRITE_RANGE:
            if may_write:
                response = ACK
                for position, value in enumerate(event.argument, event.register):
                    registers[memory, name, position] = value
        elif kind is COMPARE_AND_SWAP:
            if may_read and may_write:
                expected, new = event.argument
                response = registers.get((memory, name, event.register))
                if swap_matches(response, expected):
                    registers[memory, name, event.register] = new
        elif may_read and kind is READ:
            response = registers.get((memory, name, event.register))
        elif may_read and kind is READ_RANGE:
            last = event.register + event.argument
            response = tuple(registers.get((memory, name, register)) for register in range(event.register, last))
        elif may_read and kind is READ_REGION:
            response = tuple(registers.get((memory, name, register)) for register in range(region.registers))
        yield Effect(event, permission, response, after, legal)


def _reaches(graph: Graph | None, process: int, memory: int) -> bool:
    """Return whether a process can reach a memory. With a graph, only its owner and the owner's neighbours can."""
    return graph is None or process == memory or process in graph.neighbours[memory]


def _may_read(process: int, permissions: dict[tuple[int, str], Permission], memory: int, region: Region) -> bool:
    permission = permissions.get((memory, region.name), region.permission)
    return process in permission.read or process in permission.readwrite


def disjoint_permissions(observation: Observation) -> Violation | None:
    """Check that a region's read, write and read-write sets (R, W and RW) are always disjoint."""
    for region in observation.regions:
        if _overlap(region.permission):
            return Violation("disjoint permissions", f"region {region.name!r} starts with {region.permission!r}")
    for effect in replay(observation):
        if effect.after is not effect.permission and _overlap(effect.after):
            return Violation("disjoint permissions", f"{_describe(effect.event)} left {effect.after!r}")
    return None


def permission_at_effect(observation: Observation) -> Violation | None:
    """Check that an operation succeeds exactly if its process has permission when the operation takes effect.

    Only permission changes that the region's policy allows count. An illegal change leaves the permission as it was.
    """
    for effect in replay(observation):
        if (effect.event.response is NAK) != (effect.response is NAK):
            answer = "refused" if effect.event.response is NAK else "done"
            return Violation(
                "permission at effect", f"{_describe(effect.event)} was {answer} under {effect.permission!r}"
            )
    return None


def registers_hold_what_was_written(observation: Observation) -> Violation | None:
    """Check that a read returns the last acknowledged write, and that a permission change returns nothing.

    A refused write must have no effect.
    """
    for effect in replay(observation):
        if not is_same(effect.event.response, effect.response):
            return Violation(
                "registers",
                f"{_describe(effect.event)} gave {effect.event.response!r}, "
                f"but the registers' contents require {effect.response!r}",
            )
    return None


def one_outstanding_operation(observation: Observation) -> Violation | None:
    """Check that each process has at most one outstanding operation per memory.

    Each operation must be issued, take effect and get its response once, in that order. It may take effect after its
    issuer crashed, and it may never take effect or get a response. A range operation may take effect in consecutive
    parts.
    """
    outstanding: dict[tuple[int, int], Issued] = {}
    done: dict[tuple[int, int], TookEffect] = {}
    for event in _trace_if_it_has(observation, Issued, TookEffect, Responded):
        if type(event) is Issued:
            key = event.process, event.memory
            if key in outstanding:
                return Violation(
                    "one outstanding operation",
                    f"{_describe(event)} was issued before operation {outstanding[key].number} was answered",
                )
            outstanding[key] = event
        elif type(event) is TookEffect:
            key = event.process, event.memory
            issued = outstanding.get(key)
            if issued is not None and issued.operation in RANGE_OPERATIONS:
                event = _merge_range_parts(done.get(key), event)
            elif key in done:
                issued = None
            if issued is None or not _matches_issued(issued, event):
                return Violation(
                    "one outstanding operation", f"{_describe(event)} took effect, but was not outstanding"
                )
            done[key] = event
        elif type(event) is Responded:
            key = event.process, event.memory
            effect = done.pop(key, None)
            if effect is None or effect.number != event.number or not is_same(effect.response, event.response):
                return Violation(
                    "one outstanding operation",
                    f"p{event.process} got the answer {event.response!r} to its operation {event.number}, "
                    f"which m{event.memory} did not give",
                )
            del outstanding[key]
    return None


def silent_after_crash(observation: Observation) -> Violation | None:
    """Check that crashed memories and crashed processes take no steps, and others none while paused or down."""
    dead_memories: set[int] = set()
    stopped: set[int] = set()
    for event in _trace_if_it_has(observation, Crashed, Paused, WentDown):
        if type(event) is TookEffect:
            if event.memory in dead_memories:
                return Violation("silent after crash", f"{_describe(event)} took effect after m{event.memory} crashed")
        elif type(event) is Crashed:
            (dead_memories if event.what == "memory" else stopped).add(event.number)
        elif type(event) is Paused or type(event) is WentDown:
            stopped.add(event.process)
        elif type(event) is Resumed or type(event) is CameUp:
            stopped.discard(event.process)
        elif stopped and isinstance(event, PROCESS_STEP_EVENTS) and event.process in stopped:
            return Violation(
                "silent after crash",
                f"p{event.process} took a step at {event.time:g} ({type(event).__name__}), but it had stopped",
            )
    return None


def links_neither_make_nor_repeat(observation: Observation) -> Violation | None:
    """Check that each received message was sent, and is received only once and not after its loss."""
    in_flight: dict[tuple[int, int], list[Any]] = {}  # lists, because a message may be unhashable
    for event in _trace_if_it_has(observation, Delivered):
        if type(event) is Sent:
            in_flight.setdefault((event.process, event.to), []).append(event.message)
        elif type(event) is Lost:
            remove_same(in_flight.get((event.process, event.to), []), event.message)
        elif type(event) is Delivered:
            sent = in_flight.get((event.sender, event.process), [])
            if not remove_same(sent, event.message):
                return Violation("links", f"p{event.process} received {event.message!r}, not sent by p{event.sender}")
    return None


def delays(observation: Observation) -> Violation | None:
    """Check that the timing of memory operations and decisions is consistent with the model.

    A request and its response each take at least one delay, unless the operation is a local step. A response's depth,
    the number of delays in its causal chain, is at least 2. Neither a response's nor a decision's depth exceeds the
    elapsed time.
    """
    issued: dict[tuple[int, int], float] = {}
    done: dict[tuple[int, int], float] = {}
    steps_locally = observation.graph is not None and observation.protocol.steps_locally
    start: float | None = None
    for event in observation.trace or ():
        if start is None:
            start = event.time
        if type(event) is Issued:
            local = steps_locally and event.process == event.memory and event.operation in LOCAL_STEP_KINDS
            issued[event.process, event.memory] = -math.inf if local else event.time
        elif type(event) is TookEffect:
            key = event.process, event.memory
            if event.time < issued.get(key, event.time) + 1 - ROUNDING:
                return Violation("delays", f"{_describe(event)} took effect as soon as it was issued")
            done[key] = event.time
        elif type(event) is Responded and issued.get((event.process, event.memory)) != -math.inf:
            key = event.process, event.memory
            if event.time < done.get(key, event.time) + 1 - ROUNDING:
                return Violation("delays", f"the response of m{event.memory} reached p{event.process} without delay")
            if not OPERATION_DELAYS <= event.depth <= event.time - start + ROUNDING:
                return Violation(
                    "delays",
                    f"the answer to operation {event.number} of p{event.process} came {event.depth} delays deep, "
                    f"{event.time - start:g} after the start",
                )
        elif type(event) is Decided and event.depth > event.time - start + ROUNDING:
            return Violation(
                "delays",
                f"p{event.process} decided {event.depth} delays deep, {event.time - start:g} after the start",
            )
    return None


def _overlap(permission: Permission) -> bool:
    sets = permission.read, permission.write, permission.readwrite
    return len(frozenset[int]().union(*sets)) != sum(map(len, sets))


def _matches_issued(issued: Issued, event: TookEffect) -> bool:
    """Return whether ``event`` is the effect of the issued operation or, for a range, of a prefix of it."""
    requested, done = issued.argument, event.argument
    if issued.operation is READ_RANGE:
        requested = done if done <= requested else None
    elif issued.operation is WRITE_RANGE:
        requested = requested[: len(done)]
    place = attrgetter("number", "operation", "region", "register")
    return place(issued) == place(event) and is_same(requested, done)


def _merge_range_parts(before: TookEffect | None, event: TookEffect) -> TookEffect:
    """Merge two consecutive parts of a range operation into one event.

    For a successful read, the responses are concatenated. Otherwise the second part's response is used.
    """
    if before is None:
        return event
    response = event.response
    if event.operation is READ_RANGE and response is not NAK:
        response = before.response + response
    length = before.argument if event.operation is READ_RANGE else len(before.argument)
    if event.register != before.register + length:
        return event  # not adjacent, so the caller will report a violation
    return msgspec.structs.replace(
        event, register=before.register, argument=before.argument + event.argument, response=response
    )


def _describe(event: Event) -> str:
    assert isinstance(event, Issued | TookEffect)
    return f"{OPERATION_NAMES[event.operation]} {event.number} of p{event.process} on m{event.memory} at {event.time:g}"


MODEL: tuple[Check, ...] = (
    disjoint_permissions,
    permission_at_effect,
    registers_hold_what_was_written,
    one_outstanding_operation,
    silent_after_crash,
    links_neither_make_nor_repeat,
    delays,
)
