"""Checks shared by all ballot-based protocols, and the invariants A1 to A4 of Paxos itself.

The check module of each such protocol extracts from the trace how proposers use ballots and how acceptors accept
values, whether by sending a message or by storing a write. A value is *chosen* in a ballot once a quorum has accepted
it in that ballot. The shared checks take ``name``, the invariant's name to report in a violation.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from typing import Any, NamedTuple

from rayrdma.model.quorums import majority
from rayrdma.model.regions import ENCODE, Value
from rayrdma.model.trace import Decided, Sent
from rayrdma.protocols.fast_paxos import Voted
from rayrdma.protocols.paxos import Accept, Accepted, Prepare, Promise, Refused

from .observation import Check, Observation, Violation, cached_per_observation, events


class TracedMessage(NamedTuple):
    """A message with its sender, ``process``, and its position in the trace."""

    position: int
    process: int
    message: Any


class BallotUse(NamedTuple):
    """A proposer's use of a ballot at a position in the trace.

    Attributes:
        proposed: the ballot in which ``value`` is proposed, or 0 if this use carries no value.
    """

    position: int
    process: int
    ballot: int
    proposed: int = 0
    value: Value = None


class Acceptance(NamedTuple):
    """An acceptor's acceptance of a value in a ballot, at a position in the trace."""

    position: int
    acceptor: Hashable
    ballot: int
    value: Value


class Chosen(NamedTuple):
    """A value chosen in a ballot, with the trace position at which its quorum became complete."""

    position: int
    ballot: int
    value: Value


def one_value_a_ballot(name: str, uses: Iterable[BallotUse]) -> Violation | None:
    """Check that each ballot belongs to one process and carries one value."""
    owners: dict[int, int] = {}
    values: dict[int, bytes] = {}
    for _, process, ballot, proposed, value in uses:
        if owners.setdefault(ballot, process) != process:
            return Violation(name, f"p{owners[ballot]} and p{process} both use ballot {ballot}")
        if proposed and values.setdefault(proposed, ENCODE(value)) != ENCODE(value):
            return Violation(name, f"ballot {proposed} carries {value!r} and another value")
    return None


def one_choice_a_ballot(name: str, choices: Iterable[Chosen]) -> Violation | None:
    """Check that at most one value is chosen in each ballot."""
    chosen: dict[int, Value] = {}
    for _, ballot, value in choices:
        if ENCODE(chosen.setdefault(ballot, value)) != ENCODE(value):
            return Violation(name, f"{chosen[ballot]!r} and {value!r} are both chosen in ballot {ballot}")
    return None


def chosen_value_stays(name: str, uses: Iterable[BallotUse], choices: Iterable[Chosen]) -> Violation | None:
    """Check that once a value is chosen, every higher ballot proposes that value."""
    first = min(choices, default=None, key=lambda choice: choice.ballot)
    if first is None:
        return None
    for _, process, _, proposed, value in uses:
        if proposed > first.ballot and ENCODE(value) != ENCODE(first.value):
            what = f"p{process} put {value!r} into ballot {proposed}"
            return Violation(name, f"{what}, but {first.value!r} is chosen in ballot {first.ballot}")
    return None


def decisions_were_chosen(
    name: str, choices: Iterable[Chosen], decisions: Iterable[tuple[int, int, Value]]
) -> Violation | None:
    """Check that each decided value was chosen earlier. A decision is (trace position, process, value)."""
    chosen = [(position, ENCODE(value)) for position, _, value in choices]
    for position, process, decided in decisions:
        if not any(before < position and value == ENCODE(decided) for before, value in chosen):
            return Violation(name, f"p{process} decided {decided!r}, which had not been chosen")
    return None


def acceptors_keep_promises(
    name: str, messages: Iterable[TracedMessage], uses: Iterable[BallotUse]
) -> Violation | None:
    """Check that acceptors keep their promises.

    An acceptor's promised ballot never decreases. It accepts nothing below that ballot and at most one value per
    ballot, and its replies report its state correctly.
    """
    carried = values(uses)
    states: dict[int, tuple[int, int, Value]] = {}
    for _, process, message in messages:
        minimum, accepted, value = states.get(process, (0, 0, None))
        wrong = ""
        if isinstance(message, Promise):
            if message.ballot <= minimum:
                wrong = f"promised {message.ballot}"
            elif (message.accepted_ballot, ENCODE(message.accepted_value)) != (accepted, ENCODE(value)):
                wrong = f"reported ({message.accepted_ballot}, {message.accepted_value!r})"
            states[process] = message.ballot, accepted, value
        elif isinstance(message, Accepted | Voted):
            now = message.value if isinstance(message, Voted) else carried.get(message.ballot)
            if message.ballot < minimum or (message.ballot == accepted and ENCODE(now) != ENCODE(value)):
                wrong = f"accepted {now!r} in ballot {message.ballot}"
            states[process] = message.ballot, message.ballot, now
        elif isinstance(message, Refused) and message.minimum_ballot != minimum:
            wrong = f"refused {message.ballot} for {message.minimum_ballot}"
        if wrong:
            return Violation(name, f"p{process}, which had promised {minimum} and accepted {accepted}, {wrong}")
    return None


def choices(acceptances: Iterable[Acceptance], quorum: int) -> Iterator[Chosen]:
    """Yield each value at the point where ``quorum`` distinct acceptors have accepted it in one ballot."""
    acceptors: dict[tuple[int, bytes], set[Hashable]] = {}
    for position, acceptor, ballot, value in acceptances:
        voters = acceptors.setdefault((ballot, ENCODE(value)), set())
        if acceptor not in voters:
            voters.add(acceptor)
            if len(voters) == quorum:
                yield Chosen(position, ballot, value)


@cached_per_observation
def sent(observation: Observation) -> list[TracedMessage]:
    """Return all messages sent in the run, in trace order."""
    return [TracedMessage(position, event.process, event.message) for position, event in events(observation, Sent)]


@cached_per_observation
def decisions(observation: Observation) -> list[tuple[int, int, Value]]:
    """Return (trace position, process, value) for each decision."""
    return [(position, event.process, event.value) for position, event in events(observation, Decided)]


@cached_per_observation
def proposed(observation: Observation) -> list[BallotUse]:
    """Return the uses of ballots in all `Prepare` and `Accept` messages of the run."""
    # Most messages of a large run are replies, and `sent` would keep a tuple for each.
    return uses(
        TracedMessage(position, event.process, event.message)
        for position, event in enumerate(observation.trace or ())
        if type(event) is Sent and isinstance(event.message, (Prepare, Accept))
    )


def uses(messages: Iterable[TracedMessage]) -> list[BallotUse]:
    """Return the uses of ballots in the `Prepare` and `Accept` messages among ``messages``."""
    found = []
    for position, process, message in messages:
        if isinstance(message, Accept):
            found.append(BallotUse(position, process, message.ballot, message.ballot, message.value))
        elif isinstance(message, Prepare):
            found.append(BallotUse(position, process, message.ballot))
    return found


def values(uses: Iterable[BallotUse]) -> dict[int, Value]:
    """Return the value proposed in each ballot. If a ballot has several, the first is returned."""
    carried: dict[int, Value] = {}
    for _, _, _, proposed, value in uses:
        if proposed:
            carried.setdefault(proposed, value)
    return carried


def accepted(messages: Iterable[TracedMessage], uses: Iterable[BallotUse]) -> Iterator[Acceptance]:
    """Yield an acceptance for each `Accepted` message whose ballot has a proposed value."""
    carried = values(uses)
    for position, process, message in messages:
        if isinstance(message, Accepted) and message.ballot in carried:
            yield Acceptance(position, process, message.ballot, carried[message.ballot])


@cached_per_observation
def _choices(observation: Observation) -> list[Chosen]:
    return list(choices(accepted(sent(observation), proposed(observation)), majority(observation.n)))


def a1_one_value_a_ballot(observation: Observation) -> Violation | None:
    """Check A1: each ballot belongs to one process and carries one value."""
    return one_value_a_ballot("A1", proposed(observation))


def a2_accepted_value_stays(observation: Observation) -> Violation | None:
    """Check A2: once a majority accepted value v in ballot b, every higher ballot proposes v."""
    return chosen_value_stays("A2", proposed(observation), _choices(observation))


def a3_acceptors_keep_promises(observation: Observation) -> Violation | None:
    """Check A3: an acceptor never lowers its promise, accepts nothing below it, and reports its state correctly."""
    return acceptors_keep_promises("A3", sent(observation), proposed(observation))


def a4_decisions_were_accepted(observation: Observation) -> Violation | None:
    """Check A4: a majority had already accepted each decided value in a single ballot."""
    return decisions_were_chosen("A4", _choices(observation), decisions(observation))


PAXOS: tuple[Check, ...] = (
    a1_one_value_a_ballot,
    a2_accepted_value_stays,
    a3_acceptors_keep_promises,
    a4_decisions_were_accepted,
)
