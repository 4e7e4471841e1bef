"""What a round costs: messages, bytes, memory operations, signatures and connections, as both engines count them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

import msgspec

from rayrdma.model.graph import Graph
from rayrdma.model.regions import ENCODE


class Costs(msgspec.Struct, frozen=True):
    """What the processes spent in one round. Processes that crashed count, and Byzantine ones do not.

    Each ``max_`` attribute is the count of the busiest process, which may be another process for each attribute.

    Attributes:
        messages: the messages sent. A broadcast to n processes is n messages, including one to the sender.
        message_bytes: their sizes in MessagePack, without a transport's headers.
        memory_operations: the operations issued. One on a range or a whole region counts once.
        signatures: the signatures made. `Result.signatures` also has those that were verified.
        connections: the pairs of a process and a memory that it accessed. As in the talk, a message needs no
            connection, and neither does a process's own memory in a graph.
        uncounted: on Ray, the number of processes whose counts are missing, because their actor was lost or did not
            answer during the round.
    """

    messages: int
    message_bytes: int
    memory_operations: int
    signatures: int
    connections: int
    max_messages: int
    max_message_bytes: int
    max_memory_operations: int
    max_signatures: int
    max_connections: int
    uncounted: int = 0


class Counts(NamedTuple):
    """What one process has spent. `Costs` has the definitions."""

    messages: int = 0
    message_bytes: int = 0
    memory_operations: int = 0
    signatures: int = 0
    connections: int = 0


class RoundCosts(NamedTuple):
    """The costs of a round until its end, and until its first decision if there was one."""

    until_end: Costs
    until_decision: Costs | None


def sum_costs(counts: Iterable[Counts], uncounted: int = 0) -> Costs:
    """Combine the counts of the processes."""
    columns = [*zip(Counts(), *counts, strict=True)]
    return Costs(*map(sum, columns), *map(max, columns), uncounted=uncounted)  # type: ignore[misc]


def message_size(message: Any) -> int:
    """Return the size of a message in bytes."""
    return len(ENCODE(message))


def count_connections(process: int, accessed: Collection[int], graph: Graph | None) -> int:
    """Return how many of the memories that a process has accessed need a connection."""
    return len(accessed) - (graph is not None and process in accessed)


def sum_round(until_end: Iterable[Counts], until_decision: Iterable[Counts] | None) -> RoundCosts:
    """Combine the counts of the processes at the end of a round, and at its first decision if there was one."""
    return RoundCosts(sum_costs(until_end), None if until_decision is None else sum_costs(until_decision))
