"""Checks of m&m Paxos (`rayrdma.protocols.mm_paxos`), based on messages and on the blocks in the memories.

The memories are the acceptors, and a process replies on behalf of each memory that it can reach. A quorum is a majority
of the memories. In the optimal variant, it is all the memories that some n - f processes can reach, where f is the
number of crashes tolerated. A *block* is one process's register in a memory, with its promised and accepted ballots.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from rayrdma.model.operations import COMPARE_AND_SWAP
from rayrdma.model.trace import Delivered, Sent, TookEffect
from rayrdma.protocols.disk_paxos import BLOCKS
from rayrdma.protocols.mm_paxos import AcceptedBy, MMPaxosOptimal
from rayrdma.protocols.mm_paxos_linear import EMPTY

from . import disk_paxos, paxos
from .observation import Check, Observation, Violation
from .paxos import Chosen


def g1_one_value_a_ballot(observation: Observation) -> Violation | None:
    """Check G1: each ballot belongs to one leader and carries one value."""
    return paxos.one_value_a_ballot("G1", paxos.proposed(observation))


def g2_accepted_value_stays(observation: Observation) -> Violation | None:
    """Check G2: once a quorum of memories accepted value v in ballot b, every higher ballot proposes v."""
    chosen = _choices(observation, Sent)
    return paxos.chosen_value_stays("G2", paxos.proposed(observation), chosen)


def g3_promises_are_kept(observation: Observation) -> Violation | None:
    """Check G3: a block's promised ballot never decreases, and its accepted ballot never exceeds the promised one."""
    violation = disk_paxos.d1_ballots_never_decrease(observation)
    return None if violation is None else Violation("G3", violation.what)


def g3_swaps_keep_promises(observation: Observation) -> Violation | None:
    """Check G3 for blocks that are changed by compare-and-swap."""
    for event in observation.trace or ():
        if type(event) is not TookEffect:
            continue
        if event.region == BLOCKS and event.operation is COMPARE_AND_SWAP and event.response == event.argument[0]:
            old, new = event.response or EMPTY, event.argument[1]
            if new.mbal < old.mbal or new.bal < old.bal or new.bal > new.mbal:
                return Violation("G3", f"p{event.process} swapped {new!r} for {old!r} in memory {event.memory}")
    return None


def g4_decisions_were_accepted(observation: Observation) -> Violation | None:
    """Check G4: before a value is decided, messages have arrived showing that a quorum accepted it in one ballot."""
    return paxos.decisions_were_chosen("G4", _choices(observation, Delivered), paxos.decisions(observation))


def _choices(observation: Observation, kind: type[Sent] | type[Delivered]) -> Iterator[Chosen]:
    """Yield the values that a quorum of memories accepted, according to the `AcceptedBy` messages sent or delivered."""
    carried = paxos.values(paxos.proposed(observation))
    quorum = _AllInReach if issubclass(observation.protocol, MMPaxosOptimal) else _Majority
    quorums: dict[int, _Majority | _AllInReach] = defaultdict(lambda: quorum(observation))
    for position, event in enumerate(observation.trace or ()):
        if type(event) is kind and isinstance(message := event.message, AcceptedBy) and message.ballot in carried:
            speaker = event.sender if isinstance(event, Delivered) else event.process
            if quorums[message.ballot].is_complete_with(speaker, message.acceptor):
                yield Chosen(position, message.ballot, carried.pop(message.ballot))
                if not carried:
                    return


class _Majority:
    """The replies in one ballot, of which a quorum covers more than half of the memories."""

    def __init__(self, observation: Observation) -> None:
        self._n = observation.n
        self._memories: set[int] = set()

    def is_complete_with(self, speaker: int, memory: int) -> bool:
        """Add a reply, and return whether the replies are a quorum."""
        self._memories.add(memory)
        return 2 * len(self._memories) > self._n


class _AllInReach:
    """The replies in one ballot, of which a quorum has n - f processes reply for every memory that they can reach."""

    def __init__(self, observation: Observation) -> None:
        assert observation.graph is not None
        assert observation.graph.resilience is not None
        self._graph = observation.graph
        self._lacking = observation.n - observation.graph.resilience
        self._unanswered: dict[int, set[int]] = {}

    def is_complete_with(self, speaker: int, memory: int) -> bool:
        """Add a reply, and return whether the replies are a quorum."""
        if speaker not in self._unanswered:
            self._unanswered[speaker] = {*self._graph.closed(speaker)}
        if memory in (unanswered := self._unanswered[speaker]):
            unanswered.remove(memory)
            self._lacking -= not unanswered
        return self._lacking <= 0


MM_PAXOS: tuple[Check, ...] = (
    g1_one_value_a_ballot,
    g2_accepted_value_stays,
    g3_promises_are_kept,
    g4_decisions_were_accepted,
    disk_paxos.d5_write_before_read,
)
MM_PAXOS_LINEAR: tuple[Check, ...] = (
    g1_one_value_a_ballot,
    g2_accepted_value_stays,
    g3_swaps_keep_promises,
    g4_decisions_were_accepted,
)
