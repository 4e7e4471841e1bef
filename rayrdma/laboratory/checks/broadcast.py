"""Checks of broadcast without equivocation (I1 to I5 of `rayrdma.protocols.broadcast`).

Broadcasts and deliveries are taken from the notes in the trace. Certificates are taken from the *books*: a book is the
register in which a process publishes the messages, attestations and certificates that it holds. A message's *origin* is
the process that broadcast it. An *attestation* is a process's signed statement that it saw no conflicting message, and
a *certificate* is a message with f+1 attestations, where f is the number of Byzantine processes tolerated.

The checks need no keys. A correct process's signature counts as genuine if that process wrote it to its own book. A
Byzantine process's signature always counts as genuine, because such a process may sign anything.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from rayrdma.model.operations import WRITE
from rayrdma.model.regions import ENCODE
from rayrdma.model.trace import Issued, Lost, Noted
from rayrdma.protocols.broadcast import Attestation, Certificate, Sent, Slot, book_of, digest, max_byzantine

from .observation import Check, Observation, Violation, events, notes
from .unknowns import CannotCheck


def deliveries(observation: Observation) -> Iterator[tuple[int, int, Sent[Any]]]:
    """Yield (process, origin, message) for each delivery by a correct process, in time order."""
    for _, event in notes(observation, "deliver"):
        origin, message = event.value
        yield event.process, origin, message


def i1_one_message_a_number(observation: Observation) -> Violation | None:
    """Check I1: correct processes deliver at most one message for each origin and sequence number."""
    first: dict[tuple[int, int], tuple[int, Sent[Any]]] = {}
    for process, origin, sent in deliveries(observation):
        other, before = first.setdefault((origin, sent.number), (process, sent))
        if before is not sent and ENCODE(before) != ENCODE(sent):
            return Violation("I1", f"p{other} and p{process} delivered different messages {sent.number} of p{origin}")
    return None


def i2_numbers_without_a_gap(observation: Observation) -> Violation | None:
    """Check I2: each process delivers an origin's messages in the order 1, 2, 3, ..., without gaps."""
    last: dict[tuple[int, int], int] = {}
    for process, origin, sent in deliveries(observation):
        before = last.get((process, origin), 0)
        if sent.number != before + 1:
            return Violation("I2", f"p{process} delivered message {sent.number} of p{origin} after {before}")
        last[process, origin] = sent.number
    return None


def i3_what_is_delivered_was_broadcast(observation: Observation) -> Violation | None:
    """Check I3: a message delivered from a correct origin was broadcast by it with that sequence number."""
    broadcast: set[tuple[int, bytes]] = set()
    for _, event in events(observation, Noted):
        if event.process in observation.byzantine:
            continue
        if event.what == "broadcast":
            broadcast.add((event.process, ENCODE(event.value)))
        elif event.what == "deliver":
            origin, sent = event.value
            if origin not in observation.byzantine and (origin, ENCODE(sent)) not in broadcast:
                return Violation("I3", f"p{event.process} delivered {sent!r}, which p{origin} never broadcast")
    return None


def i4_one_certificate_a_number(observation: Observation) -> Violation | None:
    """Check I4: across all books ever written, at most one message per origin and number has a valid certificate."""
    genuine: set[bytes] = set()
    certified: dict[tuple[int, int], bytes] = {}
    for holder, origin, slot in _slots(observation):
        certificate = slot.certificate
        if holder not in observation.byzantine:
            own = [slot.attestation, *(certificate.attestations if certificate is not None else ())]
            genuine.update(ENCODE(signed) for signed in own if signed is not None and signed.signer == holder)
        if certificate is not None and _is_genuine(certificate, origin, observation, genuine):
            message = certificate.message.value
            named = digest(message)
            if certified.setdefault((origin, message.number), named) != named:
                return Violation(
                    "I4",
                    f"p{holder} wrote a certificate for a second, different message {message.number} of p{origin}",
                )
    return None


def _slots(observation: Observation) -> Iterator[tuple[int, int, Slot[Any]]]:
    """Yield (holder, origin, slot) for each slot that a process wrote to its own book, skipping most repeats.

    A slot is a book's entry for one message, and the holder is the book's owner.
    """
    # A book is written to many memories as one object. The trace keeps it alive, so its id is unique.
    seen: set[int] = set()
    pages: dict[tuple[int, int], Sequence[Slot[Any]]] = {}  # the latest, most of which the next book repeats
    for _, event in events(observation, Issued):
        if event.operation is not WRITE or event.argument is None or id(event.argument) in seen:
            continue
        if event.region != book_of(event.process):
            continue
        seen.add(id(event.argument))
        for origin, page in enumerate(event.argument):
            earlier, pages[event.process, origin] = pages.get((event.process, origin), ()), page
            for position, slot in enumerate(page) if page != earlier else ():
                if position >= len(earlier) or slot != earlier[position]:
                    yield event.process, origin, slot


def _is_genuine(certificate: Certificate[Any], origin: int, observation: Observation, attestations: set[bytes]) -> bool:
    """Return whether f+1 processes attested to the certificate's message, ignoring forged attestations."""
    message = certificate.message
    named = Attestation(origin, message.value.number, digest(message.value))
    signers = {
        signed.signer
        for signed in certificate.attestations
        if signed.value == named and (signed.signer in observation.byzantine or ENCODE(signed) in attestations)
    }
    return message.signer == origin and len(signers & set(range(observation.n))) > max_byzantine(observation.n)


def i5_all_deliver_the_same(observation: Observation) -> Violation | None:
    """Check I5: once no further event is possible, all live correct processes have delivered equally many messages.

    The messages are counted separately for each origin.
    """
    if events(observation, Lost):
        raise CannotCheck("messages were lost, and the broadcast assumes reliable links")
    counts: dict[tuple[int, int], int] = {}
    for process, origin, _ in deliveries(observation):
        counts[process, origin] = counts.get((process, origin), 0) + 1
    for origin in range(observation.n):
        max_count = max((counts.get((process, origin), 0) for process in observation.survivors), default=0)
        for process in observation.survivors:
            if counts.get((process, origin), 0) < max_count:
                return Violation(
                    "I5", f"p{process} never delivers message {max_count} of p{origin}, which others delivered"
                )
    return None


COMMON_BROADCAST_CHECKS: tuple[Check, ...] = (
    i1_one_message_a_number,
    i2_numbers_without_a_gap,
    i3_what_is_delivered_was_broadcast,
)
"""The invariants shared by both variants of the broadcast, with and without certificates."""
BROADCAST: tuple[Check, ...] = (*COMMON_BROADCAST_CHECKS, i4_one_certificate_a_number, i5_all_deliver_the_same)
"""The invariants of the broadcast with certificates."""
