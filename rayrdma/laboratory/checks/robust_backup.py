"""Checks of Robust Backup (I6 and I7 of `rayrdma.protocols.robust_backup`).

Robust Backup wraps a crash-tolerant protocol, by default Paxos, and validates each message before passing it on.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rayrdma.model.quorums import majority
from rayrdma.model.trace import Refused
from rayrdma.protocols.paxos import PaxosTwoPhase

from . import paxos
from .observation import Check, Observation, Violation, events, notes
from .paxos import TracedMessage


def received(observation: Observation) -> Iterator[TracedMessage]:
    """Yield each message that a correct process accepted as valid, at the trace position of its first acceptance."""
    known: set[tuple[int, int]] = set()
    for position, event in notes(observation, "received"):
        sender, number, body = event.value
        if (sender, number) not in known:
            known.add((sender, number))
            yield TracedMessage(position, sender, body)


def backup_decisions(observation: Observation) -> Iterator[tuple[int, int, Any]]:
    """Yield (trace position, process, value) for each decision of the wrapped protocol at a correct process."""
    for position, event in notes(observation, "backup"):
        yield position, event.process, event.value


def i6_no_correct_process_is_refused(observation: Observation) -> Violation | None:
    """Check I6: no correct process rejects another correct process, or any of its messages, as faulty."""
    for _, event in events(observation, Refused):
        if not {event.process, event.liar} & observation.byzantine:
            return Violation(
                "I6", f"p{event.process} rejected the correct process p{event.liar} as Byzantine: {event.why}"
            )
    return None


def i7_what_was_received_is_a_run_of_paxos(observation: Observation) -> Violation | None:
    """Check I7: the accepted messages satisfy A1 to A4, the invariants of Paxos.

    The check is skipped if the wrapped protocol is not Paxos.
    """
    if not issubclass(getattr(observation.protocol, "of", PaxosTwoPhase), PaxosTwoPhase):
        return None
    messages = list(received(observation))
    uses = paxos.uses(messages)
    chosen = list(paxos.choices(paxos.accepted(messages, uses), majority(observation.n)))
    found = (
        paxos.one_value_a_ballot("A1", uses)
        or paxos.chosen_value_stays("A2", uses, chosen)
        or paxos.acceptors_keep_promises("A3", messages, uses)
        or (paxos.decisions_were_chosen("A4", chosen, backup_decisions(observation)) if paxos.values(uses) else None)
    )
    return None if found is None else Violation("I7", str(found))


ROBUST_BACKUP: tuple[Check, ...] = (i6_no_correct_process_is_refused, i7_what_was_received_is_a_run_of_paxos)
