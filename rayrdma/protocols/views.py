"""The common base of the Byzantine message-passing protocols: views, signed votes, timeouts and certificates.

Process w mod n leads view w. A process votes once per view and phase. It leaves a view when the view times out, or when
f+1 others have left it. Every incoming message is signed, and only the latest of each signer and type is kept, so a
flood costs time but no memory. A signature covers the instance, the role and the value.
"""

from __future__ import annotations

from abc import abstractmethod
from typing import Any, ClassVar

from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.signatures import Signed

MAX_TIMEOUT_DOUBLINGS = 24
"""The maximum number of times that the view timeout doubles.

After that many timeouts, which take days in total, only messages change the view.
"""

PROPOSE, VIEW_CHANGE = "PROPOSE", "VIEW-CHANGE"


class Ballot(Record, frozen=True):
    """A value proposed in a view. Leaders sign ballots to propose them, and all processes sign them to vote."""

    view: int
    value: Value


class Certificate(Record, frozen=True):
    """A ballot with a quorum of signed votes for it."""

    ballot: Ballot
    votes: tuple[Signed[Ballot], ...]


class Vote(Record, frozen=True):
    """The message that carries a vote. The role in the signature names the vote's phase."""

    vote: Signed[Ballot]


class Decided(Record, frozen=True):
    """The message that proves a decision with a certificate of the last phase. Its receiver decides too."""

    certificate: Certificate


class ViewProtocol(Protocol):
    """One process of a view-based Byzantine protocol, such as PBFT or FaB.

    Attributes:
        f: the number of Byzantine processes tolerated.
        quorum: the number of votes, or of view changes, that make a quorum.
        phases: the signature roles of the voting phases, in order. A quorum in the last phase decides.
        change_type: the type of the message with which a process enters a view.
        proposal_type: the type of the message with which a leader proposes.
        first_time_out: the timeout of view 0, in delays (milliseconds in a live run). The common case takes 3 delays.
    """

    needs_memories = False
    elects = False
    byzantine = True
    phases: ClassVar[tuple[str, ...]]
    change_type: ClassVar[type[Record]]
    proposal_type: ClassVar[type[Record]]
    first_time_out: ClassVar[int] = 64

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.f = self.tolerates(process.n, 0).processes
        self.quorum = self.quorum_of(process.n)
        self.view = 0
        self.input: Value = None
        self.voted: dict[str, int] = {}  # phase -> the view in which this process voted last
        # Keep only the latest message of each signer and type, so that a flood cannot exhaust memory.
        self.proposals: dict[int, Any] = {}
        self.votes: dict[tuple[str, int], Signed[Ballot]] = {}
        self.changes: dict[int, Signed[Any]] = {}

    @classmethod
    @abstractmethod
    def quorum_of(cls, n: int) -> int:
        """Return the quorum size for ``n`` processes."""

    @abstractmethod
    def justified(self, ballot: Ballot, changes: tuple[Signed[Any], ...]) -> bool:
        """Return whether a quorum of valid view changes allows the leader to propose ``ballot``, in a view after 0."""

    @abstractmethod
    def choose(self, changes: tuple[Signed[Any], ...]) -> Value:
        """Return the value that a leader must propose, given a quorum of view changes."""

    @abstractmethod
    def view_change(self, view: int) -> Signed[Any]:
        """Return this process's signed statement that it enters ``view``, with evidence of its earlier votes."""

    @abstractmethod
    def change_is_sound(self, change: Signed[Any]) -> bool:
        """Return whether the earlier votes that a view change reports are backed by valid signatures."""

    async def propose(self, value: Value) -> None:
        self.input = value
        with self.process.nursery() as nursery:
            nursery.start(self.pacemaker())
            if self.process.id == 0:
                self.process.broadcast(self.proposal_type(self.process.sign(PROPOSE, Ballot(0, value)), ()))
            while not self.process.decided:
                sender, message = await self.process.receive(*self.messages, quorum=self.quorum)
                self.take(sender, message)

    async def pacemaker(self) -> None:
        """Move to the next view whenever the current one times out, and double the timeout after each wait."""
        time_out = self.first_time_out
        for _ in range(MAX_TIMEOUT_DOUBLINGS):
            view = self.view
            await self.process.sleep(time_out)
            time_out *= 2
            if self.view == view:
                self.enter(view + 1)

    def take(self, sender: int, message: Any) -> None:
        """Dispatch an incoming message by type. Only content that valid signatures prove is acted on."""
        if isinstance(message, Vote):
            self.take_vote(sender, message.vote)
        elif isinstance(message, Decided):
            if self.certifies(message.certificate, self.phases[-1]):
                self.decide(message.certificate)
            else:
                self.process.refuse(sender, "a decision without a quorum of valid votes")
        elif isinstance(message, self.change_type):
            self.take_change(sender, message)
        else:
            self.take_proposal(sender, message)

    def take_proposal(self, sender: int, message: Any) -> None:
        """Store a proposal if its view's leader signed it, and vote for it if that view is the current one."""
        proposal = message.proposal
        leader = proposal.value.view % self.process.n
        if proposal.signer != leader or not self.process.valid(PROPOSE, proposal):
            return self.process.refuse(sender, "a proposal that its view's leader did not sign")
        kept = self.proposals.get(leader)
        if kept is not None:
            if kept.proposal.value.view == proposal.value.view and not same(kept.proposal.value, proposal.value):
                self.process.refuse(leader, "two proposals in one view")
            if kept.proposal.value.view >= proposal.value.view:
                return None
        self.proposals[leader] = message
        return self.vote_for_proposal()

    def vote_for_proposal(self) -> None:
        """Vote for the current view's proposal, if it has arrived and is justified."""
        message = self.proposals.get(self.view % self.process.n)
        if message is None or message.proposal.value.view != self.view:
            return None
        ballot = message.proposal.value
        if self.view > 0 and not (
            self.are_quorum(message.changes, ballot.view) and self.justified(ballot, message.changes)
        ):
            return self.process.refuse(message.proposal.signer, "a proposal that its view changes do not allow")
        self.vote(self.phases[0], ballot)

    def vote(self, phase: str, ballot: Ballot) -> None:
        """Sign and broadcast a vote for ``ballot``, at most once per phase and view."""
        if self.voted.get(phase, -1) < ballot.view:
            self.voted[phase] = ballot.view
            self.process.broadcast(Vote(self.process.sign(phase, ballot)))

    def take_vote(self, sender: int, vote: Signed[Ballot]) -> None:
        """Verify and store a vote. A quorum of votes moves the ballot to the next phase, or decides it."""
        phase = vote.role
        if phase not in self.phases or not self.process.valid(phase, vote):
            return self.process.refuse(sender, "a vote that its signer did not sign")
        kept = self.votes.get((phase, vote.signer))
        if kept is not None:
            if kept.value.view == vote.value.view and not same(kept.value, vote.value):
                self.process.refuse(vote.signer, "two votes in one view")
            if kept.value.view >= vote.value.view:
                return None
        self.votes[phase, vote.signer] = vote
        return self.count(phase)

    def count(self, phase: str) -> None:
        """Call `certified` if one ballot of the current view has a quorum of votes in ``phase``."""
        tally: dict[bytes, list[Signed[Ballot]]] = {}
        for (role, _), vote in self.votes.items():
            if role == phase and vote.value.view == self.view:
                tally.setdefault(ENCODE(vote.value), []).append(vote)
        for votes in tally.values():
            if len(votes) >= self.quorum:
                self.certified(phase, Certificate(votes[0].value, tuple(votes)))

    def certified(self, phase: str, certificate: Certificate) -> None:
        """Handle a quorum of votes for a ballot of the current view. The default is to decide it."""
        self.decide(certificate)

    def decide(self, certificate: Certificate) -> None:
        """Decide the certificate's value, and send the certificate to all other processes as proof."""
        if not self.process.decided:
            self.process.decide(certificate.ballot.value)
            for other in range(self.process.n):
                if other != self.process.id:
                    self.process.send(other, Decided(certificate))

    def enter(self, view: int) -> None:
        """Enter ``view`` and broadcast the view change. From now on, this process votes in no older view."""
        self.view = view
        self.process.broadcast(self.change_type(self.view_change(view)))
        self.vote_for_proposal()
        for phase in self.phases:
            self.count(phase)

    def take_change(self, sender: int, message: Any) -> None:
        """Verify and store a view change. Catch up if f+1 processes are ahead, and propose if this one now leads."""
        change = message.change
        if not self.process.valid(VIEW_CHANGE, change) or not self.change_is_sound(change):
            return self.process.refuse(sender, "a view change that claims votes which there are not")
        kept = self.changes.get(change.signer)
        if kept is not None and kept.value.view >= change.value.view:
            return None
        self.changes[change.signer] = change
        ahead = sorted((held.value.view for held in self.changes.values() if held.value.view > self.view), reverse=True)
        if len(ahead) > self.f:  # at least one of those processes is correct
            self.enter(ahead[self.f])
        return self.lead()

    def lead(self) -> None:
        """Propose once in the current view, if this process is its leader and a quorum has entered it."""
        view = self.view
        if view % self.process.n != self.process.id or self.voted.get(PROPOSE, 0) >= view:
            return
        entered = tuple(change for change in self.changes.values() if change.value.view == view)
        if len(entered) >= self.quorum:
            self.voted[PROPOSE] = view
            proposal = self.process.sign(PROPOSE, Ballot(view, self.choose(entered)))
            self.process.broadcast(self.proposal_type(proposal, entered))

    def are_quorum(self, changes: tuple[Signed[Any], ...], view: int) -> bool:
        """Return whether ``changes`` are valid view changes for ``view`` from a quorum of distinct processes."""
        signers = {change.signer for change in changes}
        return (
            self.quorum <= len(signers) == len(changes) <= self.process.n
            and all(change.value.view == view for change in changes)
            and all(self.process.valid(VIEW_CHANGE, change) and self.change_is_sound(change) for change in changes)
        )

    def certifies(self, certificate: Certificate, phase: str) -> bool:
        """Return whether a quorum of distinct processes validly voted for a certificate's ballot in ``phase``."""
        votes = certificate.votes
        return (
            self.quorum <= len({vote.signer for vote in votes}) == len(votes) <= self.process.n
            and all(same(vote.value, certificate.ballot) for vote in votes)
            and all(self.process.valid(phase, vote) for vote in votes)
        )


def same(one: Any, other: Any) -> bool:
    """Return whether two values have the same encoding. Unlike ``==``, this distinguishes 1 from True."""
    return ENCODE(one) == ENCODE(other)
