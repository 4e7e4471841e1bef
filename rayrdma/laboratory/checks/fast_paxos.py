"""Checks of Fast Paxos (F1 to F5 of `rayrdma.protocols.fast_paxos`), based on the messages in a trace.

A round is a ballot. The quorum sizes for fast and classic rounds come from the protocol's module, not from what the
processes counted during the run.
"""

from __future__ import annotations

from rayrdma.protocols.fast_paxos import FAST_ROUND, Voted, classic_quorum, fast_quorum

from . import paxos
from .observation import Check, Observation, Violation, cached_per_observation
from .paxos import Acceptance, Chosen, decisions, sent


def f1_one_vote_a_round(observation: Observation) -> Violation | None:
    """Check F1: an acceptor votes once per round, never below its promise, and reports its last vote correctly."""
    return paxos.acceptors_keep_promises("F1", sent(observation), paxos.proposed(observation))


def f2_one_value_a_classic_round(observation: Observation) -> Violation | None:
    """Check F2: each classic round belongs to one coordinator and carries one value. The fast round has none."""
    for _, process, round, _, _ in paxos.proposed(observation):
        if round <= FAST_ROUND:
            return Violation("F2", f"p{process} coordinates round {round}, which must have no coordinator")
    return paxos.one_value_a_ballot("F2", paxos.proposed(observation))


def f3_one_choice_a_round(observation: Observation) -> Violation | None:
    """Check F3: at most one value is chosen in each round."""
    return paxos.one_choice_a_ballot("F3", _choices(observation))


def f4_coordinators_pick_what_is_chosen(observation: Observation) -> Violation | None:
    """Check F4: once v is chosen in a round, the coordinator of every later round picks v."""
    return paxos.chosen_value_stays("F4", paxos.proposed(observation), _choices(observation))


def f5_decisions_were_chosen(observation: Observation) -> Violation | None:
    """Check F5: each decided value was chosen earlier in some round."""
    return paxos.decisions_were_chosen("F5", _choices(observation), decisions(observation))


@cached_per_observation
def _choices(observation: Observation) -> list[Chosen]:
    fast: int = getattr(observation.protocol, "fast", 0)
    votes = [
        Acceptance(position, process, message.ballot, message.value)
        for position, process, message in sent(observation)
        if isinstance(message, Voted)
    ]
    return [
        *paxos.choices((vote for vote in votes if vote.ballot == FAST_ROUND), fast_quorum(observation.n, fast)),
        *paxos.choices((vote for vote in votes if vote.ballot != FAST_ROUND), classic_quorum(observation.n, fast)),
    ]


FAST_PAXOS: tuple[Check, ...] = (
    f1_one_vote_a_round,
    f2_one_value_a_classic_round,
    f3_one_choice_a_round,
    f4_coordinators_pick_what_is_chosen,
    f5_decisions_were_chosen,
)
