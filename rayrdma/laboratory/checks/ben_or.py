"""Checks of Ben-Or and Hybrid Ben-Or (HBO), based on the messages in a trace.

The invariants H1 to H5 are defined in `rayrdma.protocols.ben_or`. H6 adds the majority threshold. In HBO a process also
sends votes on behalf of its neighbours.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from rayrdma.model.trace import Decided, Delivered, Event, Sent
from rayrdma.protocols.ben_or import DECIDED_IN, UNSURE, Phase, Proposal, Report, Vote
from rayrdma.protocols.dissemination import Decision

from .observation import Check, Observation, Violation, cached_per_observation, notes

CastVote = tuple[int, Phase, int, int, Vote]
"""(sender or receiver, phase, round, process represented, vote)"""


def _votes(events: Iterable[Event], what: type[Sent] | type[Delivered]) -> Iterator[CastVote]:
    """Yield each vote in the events of one type, in order."""
    for event in events:
        if type(event) is what and type(event.message) in (Report, Proposal):
            phase: Phase = type(event.message)
            for owner, vote in event.message.votes:
                yield event.process, phase, event.message.round, owner, vote


def _without_repeated_sends(observation: Observation) -> Iterator[Event]:
    """Yield the trace with only the first message of each broadcast. The other n - 1 would show nothing new."""
    last = None
    for event in observation.trace or ():
        if type(event) is Sent:
            if last is not None and event.message is last.message and event.process == last.process:
                continue
            last = event
        yield event


@cached_per_observation
def _sent_votes(observation: Observation) -> list[CastVote]:
    return [*_votes(_without_repeated_sends(observation), Sent)]


def h1_one_vote_for_a_process(observation: Observation) -> Violation | None:
    """Check H1: all votes sent on behalf of one process in one phase of a round are equal."""
    first_votes: dict[tuple[Phase, int, int], tuple[int, Vote]] = {}
    for process, phase, round, owner, vote in _sent_votes(observation):
        first, known = first_votes.setdefault((phase, round, owner), (process, vote))
        if vote != known:
            where = f"in phase {phase.__name__} of round {round} p{first} and p{process}"
            return Violation("H1", f"{where} sent {known} and {vote} on behalf of p{owner}")
    return None


def h2_one_proposal_a_round(observation: Observation) -> Violation | None:
    """Check H2: at most one value is proposed in each round."""
    proposed: dict[int, Vote] = {}
    for process, phase, round, _, vote in _sent_votes(observation):
        if phase is Proposal and vote != UNSURE and proposed.setdefault(round, vote) != vote:
            return Violation("H2", f"in round {round} p{process} proposes {vote}, another process {proposed[round]}")
    return None


def h4_received_one_vote_for_a_process(observation: Observation) -> Violation | None:
    """Check H4: no process receives two different votes for the same process in one phase of a round."""
    trace = observation.trace or ()
    # Usually all delivered messages agree, whoever received them, and then each needs to be read only once.
    distinct = {id(event.message): event for event in trace if type(event) is Delivered}
    votes = {cast[1:] for cast in _votes(distinct.values(), Delivered)}
    if len(votes) == len({cast[:-1] for cast in votes}):
        return None
    heard: dict[tuple[int, Phase, int, int], Vote] = {}
    for process, phase, round, owner, vote in _votes(trace, Delivered):
        known = heard.setdefault((process, phase, round, owner), vote)
        if vote != known:
            return Violation("H4", f"p{process} received {known} and {vote} for p{owner} in round {round}")
    return None


def h5_all_go_on_with_what_was_decided(observation: Observation) -> Violation | None:
    """Check H5: after the round in which v was decided, every report carries v."""
    decided = first_decision(observation)
    if decided is None:
        return None
    last, value = decided
    for process, phase, round, owner, vote in _sent_votes(observation):
        if phase is Report and round > last and vote != value:
            what = f"reports {vote} on behalf of p{owner} in round {round}"
            return Violation("H5", f"p{process} {what}, but {value} was decided in round {last}")
    return None


def first_decision(observation: Observation) -> tuple[int, Vote] | None:
    """Return (round, value) of the earliest round in which a process decided on its own, or None if none did.

    A decision that was learned from another process does not count.
    """
    decided = {event.process: event.value for event in observation.decisions}
    noted = (event for _, event in notes(observation, DECIDED_IN) if event.process in decided)
    return min(((event.value, decided[event.process]) for event in noted), default=None)


def h6_more_than_half_are_represented(observation: Observation) -> Violation | None:
    """Check H6: a process needs the votes of more than n/2 processes to leave a phase.

    To decide a value on its own, it needs proposals of that value from more than n/2 processes.
    """
    heard: dict[int, dict[tuple[Phase, int], dict[int, Vote]]] = defaultdict(lambda: defaultdict(dict))
    learned: set[int] = set()
    for event in _without_repeated_sends(observation):
        if type(event) is Delivered:
            message = event.message
            if isinstance(message, Decision):
                learned.add(event.process)
            elif isinstance(message, (Report, Proposal)):
                heard[event.process][type(message), message.round].update(message.votes)
        elif type(event) is Sent and isinstance(event.message, Report | Proposal):
            phase, round = _previous_phase(event.message)
            votes = heard[event.process].get((phase, round), {})
            if round and 2 * len(votes) <= observation.n:
                what = f"p{event.process} left phase {phase.__name__} of round {round}"
                return Violation("H6", f"{what} with the votes of {len(votes)} of {observation.n} processes")
        elif type(event) is Decided and event.process not in learned:
            proposals = [votes for (phase, _), votes in heard[event.process].items() if phase is Proposal]
            if not any(2 * list(votes.values()).count(event.value) > observation.n for votes in proposals):
                return Violation("H6", f"p{event.process} decided {event.value!r}, which no majority had proposed")
    return None


def _previous_phase(message: Report | Proposal) -> tuple[Phase, int]:
    return (Report, message.round) if isinstance(message, Proposal) else (Proposal, message.round - 1)


BEN_OR: tuple[Check, ...] = (
    h1_one_vote_for_a_process,
    h2_one_proposal_a_round,
    h4_received_one_vote_for_a_process,
    h5_all_go_on_with_what_was_decided,
    h6_more_than_half_are_represented,
)
