"""Checks of the properties that every consensus protocol must have (P19, section 3).

Agreement applies only to processes that are not Byzantine. Validity is weak: if no process is Byzantine, the decided
value must have been proposed; otherwise any value is valid.

Values are compared in encoded form, so 1, 1.0 and True are three different values, as they are on the wire.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from .regions import ENCODE, Value
from .trace import Decided
from .violation import Violation


class Outcome(Protocol):
    """The part of an `Observation` that these checks read."""

    @property
    def n(self) -> int: ...
    @property
    def inputs(self) -> Sequence[Value]: ...
    @property
    def decisions(self) -> Sequence[Decided]: ...
    @property
    def byzantine(self) -> frozenset[int]: ...
    @property
    def protocol(self) -> Any: ...


def agreement(observation: Outcome) -> Violation | None:
    """Check uniform agreement: no two processes decide differently, even if one of them crashes later."""
    decided: dict[int, Decided] = {}
    for other in observation.decisions:
        first = decided.setdefault(other.slot, other)
        if other.value is not first.value and ENCODE(other.value) != ENCODE(first.value):
            where = f" in slot {other.slot}" if other.slot else ""
            return Violation(
                "agreement",
                f"p{first.process} decided {first.value!r} at {first.time:g}, "
                f"p{other.process} decided {other.value!r} at {other.time:g}{where}",
            )
    return None


def decides_requests(observation: Outcome) -> bool:
    """Return whether the run is a log with clients, whose slots hold their requests and not the inputs."""
    return bool(observation.protocol.clients) and any(decided.slot for decided in observation.decisions)


def validity(observation: Outcome) -> Violation | None:
    """Check that each decided value was proposed by some process. Runs with Byzantine processes are exempt."""
    if observation.byzantine or decides_requests(observation):
        return None
    proposed = {ENCODE(value) for value in observation.inputs}
    for decided in observation.decisions:
        if ENCODE(decided.value) not in proposed:
            return Violation("validity", f"p{decided.process} decided {decided.value!r}, which nobody proposed")
    return None


def integrity(observation: Outcome) -> Violation | None:
    """Check that only the run's processes decide, and that each decides once, or once per slot in slot order."""
    seen: dict[int, int] = {}
    for decided in observation.decisions:
        if not 0 <= decided.process < observation.n:
            return Violation("integrity", f"p{decided.process} decided, but there are p0 to p{observation.n - 1}")
        if decided.slot <= seen.get(decided.process, -1):
            return Violation("integrity", f"p{decided.process} decided twice, the second time {decided.value!r}")
        seen[decided.process] = decided.slot
    return None


CONSENSUS: tuple[Callable[[Outcome], Violation | None], ...] = (agreement, validity, integrity)
