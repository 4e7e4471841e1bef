"""Checks of the properties that every consensus protocol must have (P19, section 3).

Agreement applies only to processes that are not Byzantine. Validity is weak: if no process is Byzantine, the decided
value must have been proposed; otherwise any value is valid.

`rayrdma.model.equality` says when two values are the same.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from .equality import same_value, value_key
from .regions import Value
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
        if not same_value(other.value, first.value):
            where = f" in slot {other.slot}" if other.slot else ""
            return Violation(
                "agreement",
                f"p{first.process} decided {first.value!r} at {first.time:g}, "
                f"p{other.process} decided {other.value!r} at {other.time:g}{where}",
            )
    return None


def uncompared_decisions(observation: Outcome) -> str:
    """Return why `agreement` shows nothing about two different decisions, or an empty string.

    It compares decisions slot by slot. That relates all deciders only if shared slots link each to every other.
    """
    decisions = observation.decisions
    if not any(decided.slot for decided in decisions):
        return ""
    slots_of: dict[int, set[int]] = {}
    for decided in decisions:
        slots_of.setdefault(decided.process, set()).add(decided.slot)
    linked = slots_of.pop(decisions[0].process)
    while joining := [process for process, slots in slots_of.items() if not linked.isdisjoint(slots)]:
        linked.update(*map(slots_of.pop, joining))
    first = decisions[0]
    if not slots_of or all(same_value(decided.value, first.value) for decided in decisions):
        return ""
    return (
        f"p{first.process} and p{min(slots_of)} decided in no common slot, so their values were never compared; "
        "pass a slot only in a log, and let a process that installs a snapshot decide its last slot"
    )


def decides_requests(observation: Outcome) -> bool:
    """Return whether the run is a log with clients, whose slots hold their requests and not the inputs."""
    return bool(observation.protocol.clients) and any(decided.slot for decided in observation.decisions)


def validity(observation: Outcome) -> Violation | None:
    """Check that each decided value was proposed by some process. Runs with Byzantine processes are exempt."""
    if observation.byzantine or decides_requests(observation):
        return None
    proposed = set(map(value_key, observation.inputs))
    for decided in observation.decisions:
        if value_key(decided.value) not in proposed:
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
