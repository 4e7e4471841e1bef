"""Checks of the Omega leader election (L1 to L4 of `rayrdma.protocols.omega`).

Omega's guarantees hold only eventually, so they are checked on the last third of the trace. The run must therefore be
long enough to stabilise, and all crashes must happen well before its last third.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from rayrdma.model.operations import WRITE
from rayrdma.model.trace import Crashed, Event, Issued, Noted, Sent
from rayrdma.protocols.omega import LEADER, OmegaOverLossyLinks, State

from .observation import Check, Observation, Violation


@dataclass
class Traffic:
    """Counts of the messages and memory operations that processes issued.

    Attributes:
        messages: the number of messages sent, by process.
        reads: the number of reads, by (process, memory). A block read counts as one.
        writes: the number of writes, by (process, memory).
    """

    messages: Counter[int] = field(default_factory=Counter)
    reads: Counter[tuple[int, int]] = field(default_factory=Counter)
    writes: Counter[tuple[int, int]] = field(default_factory=Counter)


def traffic(events: Iterable[Event]) -> Traffic:
    """Count the messages and memory operations in a part of a trace."""
    traffic = Traffic()
    for event in events:
        if type(event) is Sent:
            traffic.messages[event.process] += 1
        elif type(event) is Issued:
            counter = traffic.writes if event.operation is WRITE else traffic.reads
            counter[event.process, event.memory] += 1
    return traffic


def last_third(observation: Observation) -> Sequence[Event]:
    """Return the last third of the trace, by which the election must have stabilised."""
    trace = observation.trace or ()
    return trace[len(trace) * 2 // 3 :]


def leaders(observation: Observation) -> dict[int, int]:
    """Return the last leader reported by each process that did not crash."""
    outputs: dict[int, int] = {}
    for event in observation.trace or ():
        if type(event) is Noted and event.what == LEADER:
            outputs[event.process] = event.value
        elif type(event) is Crashed and event.what == "process":
            outputs.pop(event.number, None)
    return outputs


def l1_one_correct_leader(observation: Observation) -> Violation | None:
    """Check L1: eventually all correct processes agree on one correct leader and never change it."""
    outputs = leaders(observation)
    for event in last_third(observation):
        if type(event) is Noted and event.what == LEADER:
            return Violation("L1", f"at {event.time:g} p{event.process} changed its leader to p{event.value}")
    for process, leader in outputs.items():
        if leader not in outputs:
            return Violation("L1", f"p{process}'s leader is p{leader}, which has crashed")
    if len(set(outputs.values())) > 1:
        summary = ", ".join(f"p{process}'s is p{leader}" for process, leader in sorted(outputs.items()))
        return Violation("L1", f"processes have different leaders: {summary}")
    return None


def l2_no_messages(observation: Observation) -> Violation | None:
    """Check L2: eventually no messages are sent."""
    for event in last_third(observation):
        if type(event) is Sent:
            what = type(event.message).__name__
            return Violation("L2", f"at {event.time:g} p{event.process} sent {what} to p{event.to}")
    return None


def l3_the_leader_writes_and_the_others_read(observation: Observation) -> Violation | None:
    """Check L3: eventually the only operations are the leader's writes to its own memory and the others' reads of it.

    With lossy links, each process may also read its own memory.
    """
    late = traffic(last_third(observation))
    own = issubclass(observation.protocol, OmegaOverLossyLinks)
    for process, leader in leaders(observation).items():
        reads = {memory for reader, memory in late.reads if reader == process}
        writes = {memory for writer, memory in late.writes if writer == process}
        must_read = {leader} - {process}
        must_write = {leader} & {process}
        if not must_read <= reads <= must_read | ({process} if own else set()):
            return Violation("L3", f"p{process} reads {_memories(reads)}, its leader is p{leader}")
        if writes != must_write:
            return Violation("L3", f"p{process} writes to {_memories(writes)}, its leader is p{leader}")
    return None


def l4_no_more_accusations(observation: Observation) -> Violation | None:
    """Check L4: eventually the leader's count of accusations (timeouts that others reported) stops growing."""
    known: dict[int, int] = {}
    for event in last_third(observation):
        if type(event) is Issued and event.operation is WRITE and type(event.argument) is State:
            accusations = event.argument.accusations
            if known.setdefault(event.process, accusations) != accusations:
                return Violation("L4", f"by {event.time:g} p{event.process} had been accused again")
    return None


def _memories(memories: set[int]) -> str:
    return ", ".join(f"m{memory}" for memory in sorted(memories)) or "no memory"


OMEGA: tuple[Check, ...] = (
    l1_one_correct_leader,
    l2_no_messages,
    l3_the_leader_writes_and_the_others_read,
    l4_no_more_accusations,
)
