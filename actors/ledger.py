"""Counts what the processes of a live round spend, and how much of it came before the first decision.

No process knows when the first decision was made. Each therefore records its running totals after every turn, until
its own decision. The driver then counts the turns that began before the first decision. A turn that another actor had
in progress at that moment counts in full, up to its process's own decision.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from rayrdma.laboratory.costs import Counts, RoundCosts, count_connections, sum_costs
from rayrdma.model.graph import Graph

ENTRY_SIZE = 1 + len(Counts._fields)


@dataclass(frozen=True)
class Spending:
    """What one process has spent in a round. Times are in nanoseconds since the round began on its host.

    Attributes:
        history: for each turn that spent something, its start and the `Counts` after it.
        decided_ns: the time of its first decision, or None.
        reported_ns: the time at which this record was made.
        origin_ns: the start of the round by its node's wall clock. It is 0 if all hosts share one start and clock.
    """

    counts: Counts
    history: Sequence[int]
    decided_ns: int | None
    reported_ns: int
    origin_ns: int

    def within(self, called_ns: int, returned_ns: int) -> Spending:
        """Return this record, moved between the coordinator's call and its return if the node's clock is wrong."""
        if not self.origin_ns:
            return self
        return replace(self, origin_ns=max(called_ns, min(self.origin_ns, returned_ns - self.reported_ns)))

    def counts_at(self, time_ns: int) -> Counts:
        """Return the counts after the turns that had begun at a time, which includes ``origin_ns``."""
        end = ENTRY_SIZE * bisect_right(self.history[::ENTRY_SIZE], time_ns - self.origin_ns)
        return Counts(*self.history[end - ENTRY_SIZE + 1 : end]) if end else Counts()


class Ledger:
    """The running counts of one process.

    Attributes:
        accessed: the memories of each operation or fan write since the last `record`. The process only appends here,
            because a decision over shared memory takes microseconds.
    """

    def __init__(self, process: int, graph: Graph | None, may_decide: bool) -> None:
        self._process = process
        self._graph = graph
        self._keeps_history = may_decide
        self._operations = 0
        self._memories: set[int] = set()
        self._history = array("q")
        self._counts = Counts()
        self._decided_ns: int | None = None
        self.messages = 0
        self.message_bytes = 0
        self.accessed: list[Collection[int]] = []

    def record(self, turn_began_ns: int, signatures: int) -> None:
        """Add what the current turn has spent."""
        if not self.accessed and self.messages == self._counts.messages and signatures == self._counts.signatures:
            return
        for memories in self.accessed:
            self._operations += len(memories)
            self._memories.update(memories)
        self.accessed.clear()
        connections = count_connections(self._process, self._memories, self._graph)
        self._counts = Counts(self.messages, self.message_bytes, self._operations, signatures, connections)
        if self._keeps_history:
            self._history.append(turn_began_ns)
            self._history.extend(self._counts)

    def mark_decision(self, decided_ns: int) -> None:
        """End the history, because nothing that follows came before the round's first decision."""
        if self._decided_ns is None:
            self._decided_ns = decided_ns
            self._keeps_history = False

    def spending(self, now_ns: int, origin_ns: int) -> Spending:
        """Return what has been recorded."""
        return Spending(self._counts, self._history[:], self._decided_ns, now_ns, origin_ns)


def count_costs(spendings: Sequence[Spending], uncounted: int) -> RoundCosts:
    """Combine the records of a round's correct processes."""
    until_end = sum_costs((each.counts for each in spendings), uncounted)
    decisions = [each.origin_ns + each.decided_ns for each in spendings if each.decided_ns is not None]
    if not decisions:
        return RoundCosts(until_end, None)
    first = min(decisions)
    return RoundCosts(until_end, sum_costs((each.counts_at(first) for each in spendings), uncounted))
