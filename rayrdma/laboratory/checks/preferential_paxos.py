"""Checks of Preferential Paxos and Fast & Robust (P1 to P4 of `rayrdma.protocols.fast_and_robust`).

Each process announces its input in a set-up message. The evidence attached to an input determines its priority class:
TOP for a unanimity proof, MIDDLE for the leader's signature alone, and BOTTOM for neither. Fast & Robust runs Cheap
Quorum first and uses Preferential Paxos as its backup.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rayrdma.model.operations import WRITE
from rayrdma.model.regions import ENCODE, Value
from rayrdma.model.signatures import Signed
from rayrdma.model.trace import Issued, Noted
from rayrdma.protocols.broadcast import max_byzantine
from rayrdma.protocols.cheap_quorum import LEADER, LEADERS, Copy, Proof, own_region
from rayrdma.protocols.preferential_paxos import BOTTOM, MIDDLE, TOP, Preference, SetUp

from .cheap_quorum import fast_decisions
from .observation import Check, Observation, Violation, events, notes
from .robust_backup import backup_decisions, received


def p1_one_input_a_process(observation: Observation) -> Violation | None:
    """Check P1: correct processes accept at most one set-up message from each process."""
    seen: set[int] = set()
    for _, process, message in received(observation):
        if isinstance(message, SetUp):
            if process in seen:
                return Violation("P1", f"two inputs of p{process} were accepted")
            seen.add(process)
    return None


def p2_adopted_is_among_the_best(observation: Observation) -> Violation | None:
    """Check P2: a correct process adopts an input that at most f_P other inputs outrank in priority class.

    f_P is the number of faulty processes that the protocol tolerates.
    """
    adopted = list(_adopted(observation))
    if not adopted:
        return None
    inputs = [message.preference for _, _, message in received(observation) if isinstance(message, SetUp)]
    shown = _KnownSignatures(observation)
    at_least = [shown.classes(preference)[0] for preference in inputs]
    for process, preference in adopted:
        if ENCODE(preference) not in {ENCODE(input) for input in inputs}:
            return Violation("P2", f"p{process} adopted {preference.value!r}, which was nobody's input")
        better = sum(lowest > shown.classes(preference)[1] for lowest in at_least)
        if better > max_byzantine(observation.n):
            return Violation("P2", f"p{process} adopted {preference.value!r}, but {better} inputs have better evidence")
    return None


def p3_the_backup_keeps_what_was_decided(observation: Observation) -> Violation | None:
    """Check P3: if Cheap Quorum decided v, every correct process proposes, adopts and decides v in the backup."""
    decided = fast_decisions(observation)
    if not decided:
        return None
    for process, what, value in _backup_values(observation):
        if ENCODE(value) != ENCODE(decided[0].value):
            return Violation(
                "P3", f"p{decided[0].process} decided {decided[0].value!r}, but p{process} {what} {value!r}"
            )
    return None


def p4_decisions_of_both_are_equal(observation: Observation) -> Violation | None:
    """Check P4: correct processes all decide the same value, whether on the fast path or in the backup."""
    decisions = [(event.process, event.value) for event in observation.decisions]
    decisions += [(process, value) for _, process, value in backup_decisions(observation)]
    for process, value in decisions[1:]:
        if ENCODE(value) != ENCODE(decisions[0][1]):
            return Violation("P4", f"p{decisions[0][0]} decided {decisions[0][1]!r}, and p{process} {value!r}")
    return None


def _adopted(observation: Observation) -> Iterator[tuple[int, Preference]]:
    for _, event in notes(observation, "adopt"):
        yield event.process, event.value


def _backup_values(observation: Observation) -> Iterator[tuple[int, str, Value]]:
    """Yield (process, verb, value) whenever a correct process proposes, adopts or decides a value in the backup."""
    for _, event in events(observation, Noted):
        if event.process in observation.byzantine:
            continue
        if event.what == "broadcast" and isinstance(event.value.content.body, SetUp):
            yield event.process, "brought", event.value.content.body.preference.value
        elif event.what == "adopt":
            yield event.process, "adopted", event.value.value
        elif event.what == "backup":
            yield event.process, "decided there", event.value


class _KnownSignatures:
    """Infers from the trace, without keys, which signatures are genuine.

    A correct process signed exactly what it wrote to its own region. A Byzantine process's signature is genuine if a
    correct process included it in a copy or a proof, because that process verified it first. Any other signature
    attributed to a Byzantine process may or may not be genuine.
    """

    def __init__(self, observation: Observation) -> None:
        self._observation = observation
        self._known: set[bytes] = set()
        for _, event in events(observation, Issued):
            if (
                event.operation is not WRITE
                or event.process in observation.byzantine
                or event.region not in (LEADERS, own_region(event.process))
            ):
                continue
            if isinstance(event.argument, Copy):
                copies: tuple[Any, ...] = (event.argument.signed,)
            else:
                copies = event.argument.signed.value if isinstance(event.argument, Proof) else ()
                if event.region == LEADERS:
                    self._known.add(ENCODE(event.argument))
            for copy in copies:
                self._known |= {ENCODE(copy), ENCODE(copy.value)}

    def _is_genuine(self, signed: Signed[Any], doubt: bool) -> bool:
        """Return whether a signature is genuine. If the trace does not settle that, return the argument ``doubt``."""
        return ENCODE(signed) in self._known or (signed.signer in self._observation.byzantine and doubt)

    def classes(self, preference: Preference) -> tuple[int, int]:
        """Return the lowest and the highest priority class that this input could have."""
        return self._class(preference, False), self._class(preference, True)

    def _class(self, preference: Preference, doubt: bool) -> int:
        value = ENCODE(preference.value)
        evidence = preference.evidence
        copies = evidence.proof.signed.value if evidence.proof is not None else ()
        signed = [found for found in (evidence.leaders, *(copy.value for copy in copies)) if found is not None]
        leaders = {
            ENCODE(found)
            for found in signed
            if found.signer == LEADER and ENCODE(found.value) == value and self._is_genuine(found, doubt)
        }
        if not leaders:
            return BOTTOM
        unanimous = [copy.signer for copy in copies] == list(range(self._observation.n)) and all(
            ENCODE(copy.value) in leaders and self._is_genuine(copy, doubt) for copy in copies
        )
        return TOP if unanimous else MIDDLE


PREFERENTIAL_PAXOS: tuple[Check, ...] = (
    p1_one_input_a_process,
    p2_adopted_is_among_the_best,
)
FAST_AND_ROBUST: tuple[Check, ...] = (
    *PREFERENTIAL_PAXOS,
    p3_the_backup_keeps_what_was_decided,
    p4_decisions_of_both_are_equal,
)
