"""Ready-made values of `Protocol.problem`. Byzantine processes need not satisfy any of them."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

from rayrdma.model.consensus import agreement, integrity, validity
from rayrdma.model.equality import same_value, value_key
from rayrdma.model.errors import UsageError

from .observation import Check, Observation, Violation, notes
from .outcome import TerminatesIf

COMMIT, ABORT = "commit", "abort"
SUSPECTS = "suspects"
YES, NO = (1, "yes"), (0, "no")


class UnfitScenario(UsageError):
    """The inputs or the size of a run do not fit the protocol's problem."""


def k_set_agreement(k: int) -> tuple[Check, ...]:
    """Return the problem in which the processes decide at most ``k`` different values, all of which were proposed."""
    _require_integer("k_set_agreement", k, 1)
    return KAgreement(k), validity, integrity


@dataclass(frozen=True)
class KAgreement:
    """The check that at most ``k`` different values are decided."""

    __name__ = "k_agreement"
    reads_only_outcome = True
    k: int

    def __call__(self, observation: Observation) -> Violation | None:
        deciders = {value_key(decided.value): decided for decided in observation.decisions}
        if len(deciders) <= self.k:
            return None
        shown = ", ".join(f"p{each.process} decided {each.value!r}" for each in [*deciders.values()][: self.k + 1])
        return Violation("k agreement", f"{len(deciders)} values were decided, and the limit is {self.k}: {shown}")


def atomic_commit() -> tuple[Check, ...]:
    """Return the problem in which all processes decide ``"commit"``, or all decide ``"abort"``.

    The inputs are votes: 1 or ``"yes"``, and 0 or ``"no"``. A commit needs the yes of every process. An abort needs a
    no, a failure, or a suspicion of one, which a process records with ``process.note("suspects", other)``.
    """
    return agreement, commit_validity, abort_validity, integrity


def commit_validity(observation: Observation) -> Violation | None:
    """Check that each decision is an abort, or a commit for which every process voted."""
    opponents = _opponents(observation)
    for decided in observation.decisions:
        if decided.value not in (COMMIT, ABORT):
            return Violation("commit validity", f"p{decided.process} decided {decided.value!r}, not commit or abort")
        if decided.value == COMMIT and opponents:
            return Violation("commit validity", f"p{decided.process} committed, but p{opponents[0]} voted no")
    return None


def abort_validity(observation: Observation) -> Violation | None:
    """Check that an abort has a reason. A timeout cannot tell a slow process from a dead one, so a suspicion is one."""
    if _opponents(observation) or observation.crashed or observation.crashed_memories or observation.byzantine:
        return None
    for decided in observation.decisions:
        if decided.value == ABORT and not notes(observation, SUSPECTS):
            return Violation(
                "abort validity",
                f'p{decided.process} aborted, but all voted yes, none failed, and none called note("{SUSPECTS}", ...)',
            )
    return None


def _opponents(observation: Observation) -> list[int]:
    """Return the processes that voted no. The input of a Byzantine process does not bind it."""
    for vote in observation.inputs:
        if vote not in (*YES, *NO):
            raise UnfitScenario(f"{vote!r} is not a vote; set binary = True for 1 and 0, or give the inputs yes and no")
    return [id for id, vote in enumerate(observation.inputs) if vote in NO and id not in observation.byzantine]


def reliable_broadcast(sender: int = 0) -> tuple[Check, ...]:
    """Return the problem in which one process broadcasts its input, and a process delivers a value by deciding it.

    All deliver the same value, which is the input of ``sender`` unless that is Byzantine. Every correct process must
    deliver if the sender is correct, or if any correct process has delivered.
    """
    _require_integer("reliable_broadcast", sender, 0)
    return agreement, NoCreation(sender), integrity, TerminatesIf(partial(_must_deliver, sender))


@dataclass(frozen=True)
class NoCreation:
    """The check that the processes deliver only the input of a ``sender`` that is not Byzantine."""

    __name__ = "no_creation"
    reads_only_outcome = True
    sender: int

    def __call__(self, observation: Observation) -> Violation | None:
        if self.sender >= observation.n:
            raise UnfitScenario(f"the sender p{self.sender} does not exist; set needs_processes = {self.sender + 1}")
        if self.sender in observation.byzantine:
            return None
        sent = observation.inputs[self.sender]
        for decided in observation.decisions:
            if not same_value(decided.value, sent):
                what = f"p{decided.process} delivered {decided.value!r}, but p{self.sender} broadcast {sent!r}"
                return Violation("no creation", what)
        return None


def _must_deliver(sender: int, observation: Observation) -> bool:
    is_sender_correct = sender not in observation.crashed | observation.byzantine
    return is_sender_correct or any(each.process not in observation.crashed for each in observation.decisions)


def _require_integer(function: str, value: Any, minimum: int) -> None:
    if not isinstance(value, int) or value < minimum:
        raise UsageError(f"{function}({value!r}) is invalid; pass an integer of at least {minimum}")
