"""Checks of the optimally resilient registers and consensus, based on messages and memory writes.

R1 to R5 are defined in `rayrdma.protocols.mixed_register`, and C1 in `rayrdma.protocols.mixed_consensus`. Each process
owns one emulated register. A `Copies` value holds one (version, content) pair for each of these registers. A *store*
asks a process to write such copies to the memories that it can reach, and a *collect* asks it for the newest ones
there. Of the n processes, at most f crash.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TypeGuard

from rayrdma.model.graph import Graph, complete
from rayrdma.model.operations import WRITE
from rayrdma.model.outcomes import ACK
from rayrdma.model.trace import Delivered, Responded, Sent, TookEffect
from rayrdma.protocols.mixed_register import COPIES, Collect, Collected, Content, Copies, Store, Stored

from .ben_or import first_decision
from .observation import Check, Observation, Violation


def r1_memories_never_go_back(observation: Observation) -> Violation | None:
    """Check R1: a process writes only its own copies in a memory, and never replaces one with an older version."""
    kept: dict[tuple[int, int], Copies] = {}
    for write in _writes(observation):
        where = write.process, write.memory
        if write.register != write.process:
            return Violation("R1", f"p{write.process} overwrote the copies of p{write.register} in m{write.memory}")
        if where in kept and not _covers(write.argument, kept[where]):
            return Violation("R1", f"p{write.process} wrote {write.argument} over {kept[where]} in m{write.memory}")
        kept[where] = write.argument
    return None


def r2_one_value_of_a_number(observation: Observation) -> Violation | None:
    """Check R2: each version of a register has one content, which the register's owner sent or wrote first."""
    values: dict[tuple[int, int], Content] = {(owner, 0): () for owner in range(observation.n)}
    last: Copies | None = None
    for process, copies in _published_copies(observation):
        if copies is last:  # the same message, sent to another receiver
            continue
        last = copies
        for owner, (version, content) in enumerate(copies):
            if (owner, version) not in values:
                values[owner, version] = content
                if process != owner:
                    return Violation("R2", f"p{process} was the first to name value {version} of p{owner}, {content}")
            elif values[owner, version] != content:
                return Violation("R2", f"value {version} of p{owner} is {values[owner, version]}, and also {content}")
    return None


def r3_stored_is_kept(observation: Observation) -> Violation | None:
    """Check R3: a process acknowledges a store only after writing it, or newer versions, to all memories in reach."""
    graph = _graph(observation)
    asked: dict[tuple[int, int, int], Copies] = {}
    written: dict[tuple[int, int], Copies] = {}  # (process, memory) -> the last write that took effect
    kept: dict[tuple[int, int], Copies] = {}  # (process, memory) -> the last write that was acknowledged
    for event in observation.trace or ():
        if _is_write(event):
            written[event.process, event.memory] = event.argument
        elif type(event) is Responded and event.response is ACK:
            kept[event.process, event.memory] = written[event.process, event.memory]
        elif type(event) is Delivered and type(event.message) is Store:
            asked[event.process, event.sender, event.message.request] = event.message.copies
        elif type(event) is Sent and type(event.message) is Stored:
            copies = asked.get((event.process, event.to, event.message.request))
            for memory in graph.closed(event.process):
                stored = kept.get((event.process, memory), ((0, ()),) * observation.n)
                if copies is None or not _covers(stored, copies):
                    what = f"p{event.process} told p{event.to} that it had stored {copies}"
                    return Violation("R3", f"{what}, but keeps {stored} in m{memory}")
    return None


def r4_what_stood_is_collected(observation: Observation) -> Violation | None:
    """Check R4: a reply to a collect is at least as new as the contents of every memory that its sender can reach.

    The memories' contents are taken at the moment when the sender received the collect request.
    """
    graph = _graph(observation)
    nothing: Copies = ((0, ()),) * observation.n
    contents = dict.fromkeys(range(observation.memories), nothing)
    asked: dict[tuple[int, int, int], list[Copies]] = {}
    for event in observation.trace or ():
        if _is_write(event):
            contents[event.memory] = tuple(map(max, contents[event.memory], event.argument))
        elif type(event) is Delivered and type(event.message) is Collect:
            request = event.process, event.sender, event.message.request
            asked[request] = [contents[memory] for memory in graph.closed(event.process)]
        elif type(event) is Sent and type(event.message) is Collected:
            held = asked.get((event.process, event.to, event.message.request))
            if held is None or not all(_covers(event.message.copies, copies) for copies in held):
                what = f"p{event.process} told p{event.to} that it had found {event.message.copies}"
                return Violation("R4", f"{what}, but its memories held {held} when it was asked")
    return None


def r5_enough_answers(observation: Observation) -> Violation | None:
    """Check R5: a process sends its next request only after n - f processes have replied to the previous one."""
    resilience = _graph(observation).resilience
    heard: dict[tuple[int, int], set[int]] = {}
    if resilience is None:
        return None
    need = observation.n - resilience
    for event in observation.trace or ():
        if type(event) is Delivered and type(event.message) in (Stored, Collected):
            heard.setdefault((event.process, event.message.request), set()).add(event.sender)
        elif type(event) is Sent and type(event.message) in (Store, Collect):
            before = event.message.request - 1
            count = len(heard.get((event.process, before), ()))
            if before and count < need:
                return Violation(
                    "R5", f"p{event.process} continued after {count} replies to request {before}, not {need}"
                )
    return None


def c1_nobody_prefers_anything_else(observation: Observation) -> Violation | None:
    """Check C1: if v was decided in round r, every process that reaches round r or a later one prefers v there."""
    decided = first_decision(observation)
    if decided is None:
        return None
    first, value = decided
    for event in observation.trace or ():
        if type(event) is Sent and type(event.message) is Store:
            _, preference = event.message.copies[event.process]
            if preference and preference[0] >= first and preference[1] != value:
                what = f"p{event.process} prefers {preference[1]} in round {preference[0]}"
                return Violation("C1", f"{what}, but {value} was decided in round {first}")
    return None


def _graph(observation: Observation) -> Graph:
    return observation.graph or complete(observation.n)


def _covers(copies: Copies, others: Copies) -> bool:
    """Return whether every register's version in ``copies`` is at least as new as in ``others``."""
    return copies is others or all(map(tuple.__ge__, copies, others))


def _is_write(event: object) -> TypeGuard[TookEffect]:
    return type(event) is TookEffect and event.operation is WRITE and event.region == COPIES and event.response is ACK


def _writes(observation: Observation) -> Iterator[TookEffect]:
    return filter(_is_write, observation.trace or ())


def _published_copies(observation: Observation) -> Iterator[tuple[int, Copies]]:
    """Yield (process, copies) for each set of copies that a process sent or wrote, in trace order."""
    for event in observation.trace or ():
        if type(event) is Sent and type(event.message) in (Store, Collected):
            yield event.process, event.message.copies
        elif _is_write(event):
            yield event.process, event.argument


MIXED_REGISTERS: tuple[Check, ...] = (
    r1_memories_never_go_back,
    r2_one_value_of_a_number,
    r3_stored_is_kept,
    r4_what_stood_is_collected,
    r5_enough_answers,
)
MIXED_CONSENSUS: tuple[Check, ...] = (*MIXED_REGISTERS, c1_nobody_prefers_anything_else)
