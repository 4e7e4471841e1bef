"""Checks of m&m Paxos (`rayrdma.protocols.mm_paxos`), based on messages and on the blocks in the memories.

The memories are the acceptors, and a process replies on behalf of each memory that it can reach. A quorum is a majority
of the memories. In the optimal variant, it is all the memories that some n - f processes can reach, where f is the
number of crashes tolerated. A *block* is one process's register in a memory, with its promised and accepted ballots.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from rayrdma.model.graph import Graph
from rayrdma.model.operations import COMPARE_AND_SWAP
from rayrdma.model.trace import Delivered, TookEffect
from rayrdma.protocols.disk_paxos import BLOCKS
from rayrdma.protocols.mm_paxos import AcceptedBy, MMPaxosOptimal
from rayrdma.protocols.mm_paxos_linear import EMPTY

from . import disk_paxos, paxos
from .observation import Check, Observation, Violation, events
from .paxos import Chosen, TracedMessage, sent


def g1_one_value_a_ballot(observation: Observation) -> Violation | None:
    """Check G1: each ballot belongs to one leader and carries one value."""
    return paxos.one_value_a_ballot("G1", paxos.proposed(observation))


def g2_accepted_value_stays(observation: Observation) -> Violation | None:
    """Check G2: once a quorum of memories accepted value v in ballot b, every higher ballot proposes v."""
    chosen = _choices(observation, sent(observation))
    return paxos.chosen_value_stays("G2", paxos.proposed(observation), chosen)


def g3_promises_are_kept(observation: Observation) -> Violation | None:
    """Check G3: a block's promised ballot never decreases, and its accepted ballot never exceeds the promised one."""
    violation = disk_paxos.d1_ballots_never_decrease(observation)
    return None if violation is None else Violation("G3", violation.what)


def g3_swaps_keep_promises(observation: Observation) -> Violation | None:
    """Check G3 for blocks that are changed by compare-and-swap."""
    for _, event in events(observation, TookEffect):
        if event.region == BLOCKS and event.operation is COMPARE_AND_SWAP and event.response == event.argument[0]:
            old, new = event.response or EMPTY, event.argument[1]
            if new.mbal < old.mbal or new.bal < old.bal or new.bal > new.mbal:
                return Violation("G3", f"p{event.process} swapped {new!r} for {old!r} in memory {event.memory}")
    return None


def g4_decisions_were_accepted(observation: Observation) -> Violation | None:
    """Check G4: before a value is decided, messages have arrived showing that a quorum accepted it in one ballot."""
    heard = [TracedMessage(position, event.sender, event.message) for position, event in events(observation, Delivered)]
    return paxos.decisions_were_chosen("G4", _choices(observation, heard), paxos.decisions(observation))


def _choices(observation: Observation, messages: Iterable[TracedMessage]) -> Iterator[Chosen]:
    """Yield the values that a quorum of memories accepted, according to the `AcceptedBy` messages given."""
    graph = observation.graph
    assert graph is not None
    carried = paxos.values(paxos.proposed(observation))
    replies: dict[int, set[tuple[int, int]]] = defaultdict(set)
    chosen_ballots: set[int] = set()
    optimal = issubclass(observation.protocol, MMPaxosOptimal)
    for position, speaker, message in messages:
        if isinstance(message, AcceptedBy) and message.ballot in carried and message.ballot not in chosen_ballots:
            answers = replies[message.ballot]
            answers.add((speaker, message.acceptor))
            if _all_in_reach(answers, graph) if optimal else 2 * len({memory for _, memory in answers}) > graph.n:
                chosen_ballots.add(message.ballot)
                yield Chosen(position, message.ballot, carried[message.ballot])


def _all_in_reach(answers: set[tuple[int, int]], graph: Graph) -> bool:
    """Return whether n - f processes have each replied on behalf of every memory that they can reach."""
    assert graph.resilience is not None
    complete = sum(all((speaker, memory) in answers for memory in graph.closed(speaker)) for speaker in range(graph.n))
    return complete >= graph.n - graph.resilience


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
