"""Which actors a new leader may not serve yet, because only its own replay vouches for their state (rule E9).

The leader logs its digest of each such actor. A follower compares that with its own replay, and reports the verdict.
If no follower does, the leader restarts, and so replays the log and compares that digest itself.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import islice

from rayrdma.framework.core.consensus.entries import COMPARE, DISPUTE, Audit, Finding
from rayrdma.framework.core.state_machine.verifier import MethodNames
from rayrdma.model.regions import Record

MAX_AUDITS_PER_SLOT = 256
FOLLOWER_TIMEOUT_NS = 5_000_000_000
"""How long to wait for a follower, beyond twice the time that the leader's digests took. Ray restarts one sooner."""


class Compared(Record, frozen=True):
    """Whether a follower's state has matched the digest of the audit in ``slot``, and whose replay that state is."""

    slot: int
    is_equal: bool
    replayer: bytes = b""


class SecondReplay:
    """The comparisons of one term. This object is given the time, and changes nothing but itself.

    Args:
        suspects: by actor id, the commands that the leader has replayed since the actor last matched a digest.
        has_followers: whether the actor has other replicas.
    """

    def __init__(self, suspects: Mapping[str, Sequence[MethodNames]], now_ns: int, has_followers: bool) -> None:
        self._suspects = suspects
        self._unlogged = dict.fromkeys(suspects)
        self._logged: dict[str, int] = {}  # the slot of each digest that no follower has compared yet
        self._disputed: list[str] = []
        self._began_ns = now_ns
        self._has_followers = has_followers
        self._deadline_ns = math.inf

    @property
    def is_complete(self) -> bool:
        """Whether each actor has a verdict, and the log has those that are negative."""
        return not (self._unlogged or self._logged or self._disputed)

    def take_audits(self) -> list[Audit]:
        """Return the audits to propose next. One that `on_logged` does not confirm is returned again."""
        audits = [Audit(actor, DISPUTE, self._findings(actor)) for actor in self._disputed]
        self._disputed = []
        return audits + [Audit(actor, COMPARE) for actor in islice(self._unlogged, MAX_AUDITS_PER_SLOT)]

    def _findings(self, actor: str) -> tuple[Finding, ...]:
        return tuple(Finding(name, "") for name in sorted({name for each in self._suspects[actor] for name in each}))

    def on_logged(self, actor: str, slot: int) -> None:
        """Record that the audit in a slot takes an actor's digest."""
        self._unlogged.pop(actor, None)
        self._logged[actor] = slot

    def give_up(self, actor: str) -> None:
        """Record that an actor has no digest, because its code must not run."""
        self._logged.pop(actor, None)

    def on_report(self, verdicts: Mapping[str, Compared]) -> list[str]:
        """Record a follower's verdicts, and return the actors on which it agrees."""
        current = {actor: each for actor, each in verdicts.items() if each.slot == self._logged.get(actor)}
        for actor in current:
            del self._logged[actor]
        self._disputed += (actor for actor, each in current.items() if not each.is_equal)
        return [actor for actor, each in current.items() if each.is_equal]

    def is_overdue(self, now_ns: int) -> bool:
        """Return whether to stop waiting for a follower. Call this only once all digests are in the log."""
        if self._deadline_ns == math.inf:
            self._deadline_ns = now_ns + FOLLOWER_TIMEOUT_NS + 2 * (now_ns - self._began_ns)
        return not self._has_followers or now_ns >= self._deadline_ns
