"""Single-shot PBFT over messages (Castro and Liskov, 1999): the Byzantine baseline without memories.

Assumes: Byzantine faults; n >= 3 f_P + 1 processes; reliable links; signatures; timeouts for termination.

Claims: agreement and weak validity, in 3 delays (propose, prepare, commit: one and a half round trips) in the common
case. Every message is signed, and bound to its instance and view.

A *view* is a numbered period with one leader, and a *ballot* is a view with a value. A process that enters a view sends
a *view change*. A proposal is *justified* if a quorum of view changes allows its value.

Invariants:
    B1  at most one value is prepared (has a quorum of PREPARE votes) per view: two quorums share f+1 processes.
    B2  once a value is decided in view w, every justified proposal of a later view carries it. Any quorum of view
        changes shares a correct process with the quorum that committed, and that process reports its lock.
"""

from __future__ import annotations

from typing import Any

from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.signatures import SIGNATURE_BYTES, Signed

from .views import VIEW_CHANGE, Ballot, Certificate, Decided, ViewProtocol, Vote, same

PREPARE, COMMIT = "PREPARE", "COMMIT"


class Change(Record, frozen=True):
    """A process's statement that it has entered ``view`` and votes in no older one.

    ``lock`` is the certificate of the highest ballot that the process knows to be prepared, or None.
    """

    view: int
    lock: Certificate | None


class ViewChange(Record, frozen=True):
    """The view-change message, which carries a signed `Change`."""

    change: Signed[Change]


class Proposal(Record, frozen=True):
    """A leader's proposal: its signed ballot and, in views after 0, the view changes that justify it."""

    proposal: Signed[Ballot]
    changes: tuple[Signed[Change], ...]


class PBFT(ViewProtocol):
    """One process of PBFT."""

    name = "pbft"
    usual_processes = 4
    messages = (Proposal, Vote, ViewChange, Decided)
    phases = (PREPARE, COMMIT)
    change_type = ViewChange
    proposal_type = Proposal
    lock: Certificate | None = None

    @classmethod
    def quorum_of(cls, n: int) -> int:
        # With ceil((n + f + 1) / 2), any two quorums share at least f + 1 processes, one of which is correct.
        return (n + cls.tolerates(n, 0).processes) // 2 + 1

    @classmethod
    def largest_proposal_bytes(cls, n: int, value: Value) -> int:
        """Return the size of a proposal after a view change, which has a quorum of locks of a quorum of votes."""
        ballot, quorum = Ballot(0, value), cls.quorum_of(n)
        vote = Signed(n - 1, PREPARE, ballot, bytes(SIGNATURE_BYTES))
        change = Signed(n - 1, VIEW_CHANGE, Change(1, Certificate(ballot, (vote,) * quorum)), vote.signature)
        return len(ENCODE(Proposal(vote, (change,)))) + quorum * len(ENCODE(change))

    def certified(self, phase: str, certificate: Certificate) -> None:
        if phase == COMMIT:
            self.decide(certificate)
        elif self.lock is None or self.lock.ballot.view < certificate.ballot.view:
            # Lock before voting, so that a process that helped to decide reports the value in every later view change.
            self.lock = certificate
            self.vote(COMMIT, certificate.ballot)

    def view_change(self, view: int) -> Signed[Change]:
        return self.process.sign(VIEW_CHANGE, Change(view, self.lock))

    def change_is_sound(self, change: Signed[Any]) -> bool:
        lock = change.value.lock
        return lock is None or (lock.ballot.view < change.value.view and self.certifies(lock, PREPARE))

    def choose(self, changes: tuple[Signed[Any], ...]) -> Value:
        locks = [change.value.lock for change in changes if change.value.lock is not None]
        if not locks:
            return self.input
        return max(locks, key=lambda lock: lock.ballot.view).ballot.value

    def justified(self, ballot: Ballot, changes: tuple[Signed[Any], ...]) -> bool:
        locks = [change.value.lock for change in changes if change.value.lock is not None]
        if not locks:
            return True
        return same(max(locks, key=lambda lock: lock.ballot.view).ballot.value, ballot.value)
