"""Single-shot FaB over messages (Martin and Alvisi, 2006): two delays, at the cost of many more processes.

Assumes: Byzantine faults; n >= 5 f_P + 1 processes; reliable links; signatures; timeouts for termination.

Claims: agreement and weak validity, in 2 delays (propose, accept: one round trip) in the common case. The tight bound
for two delays over messages is n >= 5 f_P - 1. With memories and permissions it is n >= 2 f_P + 1.

A *view* is a numbered period with one leader, and a *ballot* is a view with a value. A process that enters a view sends
a *view change*. A proposal is *justified* if a quorum of view changes allows its value.

Invariants:
    C1  a process accepts at most one value per view.
    C2  once n - f processes have accepted v in view w, every justified proposal of a later view carries v,
        because more than half of any n - f view changes report v.
"""

from __future__ import annotations

from typing import Any

from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.signatures import Signed

from .views import VIEW_CHANGE, Ballot, Decided, ViewProtocol, Vote

ACCEPT = "ACCEPT"


class Report(Record, frozen=True):
    """A process's statement that it entered ``view`` and votes in no older one, with its last accepted ballot."""

    view: int
    accepted: Signed[Ballot] | None


class ViewReport(Record, frozen=True):
    """The view-change message, which carries a signed `Report`."""

    change: Signed[Report]


class Offer(Record, frozen=True):
    """A leader's proposal: its signed ballot and, in views after 0, the reports that justify it."""

    proposal: Signed[Ballot]
    changes: tuple[Signed[Report], ...]


class FaB(ViewProtocol):
    """One process of FaB."""

    name = "fab"
    usual_processes = 6
    messages = (Offer, Vote, ViewReport, Decided)
    phases = (ACCEPT,)
    change_type = ViewReport
    proposal_type = Offer
    accepted: Signed[Ballot] | None = None

    @classmethod
    def quorum_of(cls, n: int) -> int:
        return n - cls.tolerates(n, 0).processes

    def vote(self, phase: str, ballot: Ballot) -> None:
        if self.voted.get(phase, -1) < ballot.view:
            self.voted[phase] = ballot.view
            self.accepted = self.process.sign(phase, ballot)
            self.process.broadcast(Vote(self.accepted))

    def view_change(self, view: int) -> Signed[Report]:
        return self.process.sign(VIEW_CHANGE, Report(view, self.accepted))

    def change_is_sound(self, change: Signed[Any]) -> bool:
        accepted = change.value.accepted
        return accepted is None or (
            accepted.signer == change.signer
            and accepted.value.view < change.value.view
            and self.process.valid(ACCEPT, accepted)
        )

    def choose(self, changes: tuple[Signed[Any], ...]) -> Value:
        for value, reported in self._reported(changes).values():
            if 2 * reported > self.quorum:
                return value
        return self.input

    def justified(self, ballot: Ballot, changes: tuple[Signed[Any], ...]) -> bool:
        offered = ENCODE(ballot.value)
        return all(
            2 * reported <= self.quorum or key == offered for key, (_, reported) in self._reported(changes).items()
        )

    def _reported(self, changes: tuple[Signed[Any], ...]) -> dict[bytes, tuple[Value, int]]:
        """Count the reports for each accepted value. Return a map from the value's encoding to (value, count)."""
        count: dict[bytes, tuple[Value, int]] = {}
        for change in changes:
            if change.value.accepted is not None:
                value = change.value.accepted.value.value
                count[ENCODE(value)] = value, count.get(ENCODE(value), (value, 0))[1] + 1
        return count
