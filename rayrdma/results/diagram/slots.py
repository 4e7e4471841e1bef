"""A log that was drawn: what of its trace is worth it, and what each slot came to."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from rayrdma.model.operations import READ, READ_REGION
from rayrdma.model.trace import Event, Issued, Noted, Responded, TookEffect
from rayrdma.replication.consensus.entries import NOTES
from rayrdma.replication.harness.replicated_log import ASKED, EXECUTED, TOLD

from .quorums import Deciding
from .story import exchanges_of
from .words import tell, tell_parties


def without_vain_looks(events: Sequence[Event]) -> tuple[list[Event], int]:
    """The trace without reads in which a process found nothing, or what it had seen there before; and how many.

    Whoever follows a log looks again and again.
    """
    seen: dict[Any, Any] = {}
    vain: set[tuple[int, int]] = set()
    for look in exchanges_of(events):
        if look.operation in (READ, READ_REGION) and (look.effect or look.responded) is not None:
            # What is published lies on all memories: to find it on one of them is news.
            place = look.process, look.region, look.register, look.memory if look.region != NOTES else -1
            nothing = isinstance(look.response, tuple) and not any(look.response)
            if nothing or look.response == seen.get(place):
                vain.add((look.process, look.number))
            seen[place] = look.response
    kept = [
        event
        for event in events
        if not (isinstance(event, Issued | TookEffect | Responded) and (event.process, event.number) in vain)
        and not (isinstance(event, Noted) and event.what in (ASKED, TOLD, EXECUTED))  # messages and decisions say so
    ]
    return kept, len(vain)


def tell_slots(deciding: Sequence[Deciding]) -> Iterator[tuple[int, str]]:
    """Of each slot who decided it first, and a sentence."""
    slots: dict[int, list[Deciding]] = {}
    for each in deciding:
        slots.setdefault(each.decided.slot, []).append(each)
    for slot, (first, *others) in sorted(slots.items()):
        who = f"p{first.decided.process}"
        after = f" after {tell_parties(first.parties)} had acknowledged it" if first.parties else ""
        same = [f"p{other.decided.process}" for other in others if other.decided.value == first.decided.value]
        followed = f"; {tell_parties(same)} followed" if same else ""
        for other in others:
            if other.decided.value != first.decided.value:
                followed += f"; p{other.decided.process} decided {tell(other.decided.value, 60)}"
        yield first.decided.process, f"Slot {slot}, {tell(first.decided.value, 60)}: {who} decided it{after}{followed}."
