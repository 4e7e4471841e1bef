"""Checks of the view-based protocols PBFT and FaB, based on the votes in a trace.

A *view* is a numbered period with one leader, like a ballot in Paxos, and has one or more voting *phases*. A value is
*chosen* when a quorum votes for it in the last phase of a view.
"""

from __future__ import annotations

from rayrdma.model.regions import ENCODE
from rayrdma.model.signatures import Signed
from rayrdma.protocols.views import Ballot, ViewProtocol, Vote

from . import paxos
from .observation import Check, Observation, Violation, cached_per_observation
from .paxos import Acceptance, BallotUse, Chosen, decisions, sent


def one_vote_a_view(observation: Observation) -> Violation | None:
    """Check C1: a correct process votes for one value per view and phase, and never returns to an older view."""
    last: dict[tuple[int, str], Ballot] = {}
    for _, vote in _votes(observation):
        if vote.signer in observation.byzantine:
            continue
        before = last.setdefault((vote.signer, vote.role), vote.value)
        if vote.value.view < before.view:
            return Violation("C1", f"p{vote.signer} voted in view {vote.value.view} after {before.view} ({vote.role})")
        if vote.value.view == before.view and ENCODE(vote.value) != ENCODE(before):
            return Violation("C1", f"p{vote.signer} voted for {before.value!r} and {vote.value.value!r} in one view")
        last[vote.signer, vote.role] = vote.value
    return None


def one_value_a_view(observation: Observation) -> Violation | None:
    """Check B1: at most one value gets a quorum of votes in each phase of a view."""
    wrong = (paxos.one_choice_a_ballot("B1", _chosen(observation, phase)) for phase in _protocol(observation).phases)
    return next(filter(None, wrong), None)


def what_is_decided_stays(observation: Observation) -> Violation | None:
    """Check B2: once a value is chosen in a view, no correct process votes for another value in a later view."""
    votes = [
        BallotUse(position, vote.signer, vote.value.view, vote.value.view, vote.value.value)
        for position, vote in _votes(observation)
        if vote.signer not in observation.byzantine
    ]
    return paxos.chosen_value_stays("B2", votes, _chosen(observation, _protocol(observation).phases[-1]))


def a_quorum_decides(observation: Observation) -> Violation | None:
    """Check B3: a quorum voted for each value that a correct process decides, in the last phase of one view."""
    chosen = _chosen(observation, _protocol(observation).phases[-1])
    return paxos.decisions_were_chosen("B3", chosen, decisions(observation))


def _protocol(observation: Observation) -> type[ViewProtocol]:
    assert issubclass(observation.protocol, ViewProtocol)
    return observation.protocol


@cached_per_observation
def _votes(observation: Observation) -> list[tuple[int, Signed[Ballot]]]:
    """Return (trace position, vote) for each vote that was sent by its own signer."""
    return [
        (position, message.vote)
        for position, process, message in sent(observation)
        if isinstance(message, Vote) and message.vote.signer == process
    ]


def _chosen(observation: Observation, phase: str) -> list[Chosen]:
    """Return the values that got a quorum of votes in this phase of some view."""
    votes = (
        Acceptance(position, vote.signer, vote.value.view, vote.value.value)
        for position, vote in _votes(observation)
        if vote.role == phase
    )
    return list(paxos.choices(votes, _protocol(observation).quorum_of(observation.n)))


VIEWS: tuple[Check, ...] = (one_vote_a_view, one_value_a_view, what_is_decided_stays, a_quorum_decides)
