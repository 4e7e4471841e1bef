"""Attacks on the view-based message-passing protocols PBFT and FaB (see `rayrdma.protocols.views`).

A *view* is a numbered period with one leader, and a *ballot* is a view with a value. A process that enters a view sends
a *view change* with its *lock*: evidence of an earlier vote, whose value the new leader may have to propose.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.model.regions import Record, Value
from rayrdma.protocols.fab import FaB, Offer, Report, ViewReport
from rayrdma.protocols.pbft import PBFT, Change, Proposal, ViewChange
from rayrdma.protocols.views import PROPOSE, VIEW_CHANGE, Ballot, Certificate, Decided, ViewProtocol, Vote

from .generic import CONFLICTING_VALUE, Distorting


class _ViewAttack(Distorting):
    attacks = (PBFT, FaB)
    leads = False  # leadership rotates, so the first leader has no advantage

    def conflicting_proposal(self, proposal: Proposal | Offer, **changed: Any) -> Record:
        """Return a validly signed copy of a leader's proposal that has the value `CONFLICTING_VALUE`.

        Keyword arguments replace other fields of the message.
        """
        ballot = Ballot(proposal.proposal.value.view, CONFLICTING_VALUE)
        return msgspec.structs.replace(proposal, proposal=self.process.sign(PROPOSE, ballot), **changed)


class TwoProposals(_ViewAttack):
    """A leader that proposes different values to two halves of the processes, and echoes every vote to its sender."""

    name = "two-proposals"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if isinstance(message, Proposal | Offer) and to not in self.plan.half(self.process.n):
            yield to, self.conflicting_proposal(message)
        elif not isinstance(message, Vote):
            yield to, message

    def hear(self, sender: int, message: Record) -> None:
        """Reply to a correct process's vote with an identical vote, so that it sees one more supporter."""
        if isinstance(message, Vote) and message.vote.signer == sender and sender not in self.plan.members:
            self.process.send(sender, Vote(self.process.sign(message.vote.role, message.vote.value)))


class VoteTwice(_ViewAttack):
    """A process that votes for two values in every view and phase, and then repeats its first vote.

    As leader, it proposes both values to every process.
    """

    name = "vote-twice"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        yield to, message
        if isinstance(message, Vote):
            for value in (CONFLICTING_VALUE, message.vote.value.value):
                yield to, Vote(self.process.sign(message.vote.role, Ballot(message.vote.value.view, value)))
        elif isinstance(message, Proposal | Offer):
            yield to, self.conflicting_proposal(message)


class OmitLocks(_ViewAttack):
    """A process that omits its earlier votes from view changes and, as leader, overrides other processes' locks."""

    name = "omit-locks"

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        if isinstance(message, ViewChange):
            yield to, ViewChange(self.process.sign(VIEW_CHANGE, Change(message.change.value.view, None)))
        elif isinstance(message, ViewReport):
            yield to, ViewReport(self.process.sign(VIEW_CHANGE, Report(message.change.value.view, None)))
        elif isinstance(message, Proposal | Offer) and message.proposal.value.view > 0:
            silent = tuple(change for change in message.changes if _claims_nothing(change.value))
            changes = self.rng.choice((message.changes, silent, silent * self.process.n))
            yield to, self.conflicting_proposal(message, changes=changes)
        else:
            yield to, message


def _claims_nothing(change: Any) -> bool:
    return (change.lock if isinstance(change, Change) else change.accepted) is None


class StaleLock(_ViewAttack):
    """A process whose view changes cite votes that were cast in an earlier instance or for another ballot."""

    name = "stale-lock"

    def hear(self, sender: int, message: Record) -> None:
        self.plan.keep(message)

    def outgoing(self, to: int, message: Record) -> Iterable[tuple[int, Record]]:
        votes = [kept.vote for kept in self.plan.kept if isinstance(kept, Vote)]
        certificates = [kept.certificate for kept in self.plan.kept if isinstance(kept, Decided)]
        yield to, message
        if isinstance(message, ViewChange):
            view = message.change.value.view
            of_votes = Certificate(Ballot(view - 1, CONFLICTING_VALUE), tuple(votes[: self.process.n]))
            for lock in (*certificates[:2], of_votes):
                yield to, ViewChange(self.process.sign(VIEW_CHANGE, Change(view + 1, lock)))
        elif isinstance(message, ViewReport) and votes:
            report = Report(message.change.value.view + 1, votes[0])
            yield to, ViewReport(self.process.sign(VIEW_CHANGE, report))


class ForgedQuorum(_ViewAttack):
    """A process that announces decisions with invalid certificates.

    A certificate holds the process's own vote, alone, repeated, or relabelled with every process's name.
    """

    name = "forged-quorum"

    async def run(self, value: Value) -> None:
        process, protocol = self.process, self.protocol
        assert issubclass(protocol, ViewProtocol)
        ballot = Ballot(0, CONFLICTING_VALUE)
        own = process.sign(protocol.phases[-1], ballot)
        named = tuple(msgspec.structs.replace(own, signer=signer) for signer in range(process.n))
        for votes in ((own,) * process.n, named, (own,)):
            process.broadcast(Decided(Certificate(ballot, votes)))
        await super().run(value)


VOTING: tuple[type[Behaviour], ...] = (TwoProposals, VoteTwice, OmitLocks, StaleLock, ForgedQuorum)
