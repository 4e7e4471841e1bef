"""Diagram support for replicated logs: filters polling out of the trace, and summarizes each slot."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from rayrdma.framework.core.consensus.entries import NOTES
from rayrdma.laboratory.log_harness.replicated_log import EXECUTED, REQUEST_NOTE, RESULT_NOTE
from rayrdma.laboratory.results.diagram.exchanges import exchanges_of
from rayrdma.laboratory.results.diagram.formatting import format_parties, format_trace_value
from rayrdma.model.operations import READ, READ_REGION
from rayrdma.model.trace import Event, Issued, Noted, Responded, TookEffect

from .quorums import DecisionQuorum


def without_idle_reads(events: Sequence[Event], keep: Sequence[Event] = ()) -> tuple[list[Event], int]:
    """Return the trace without reads that found nothing new, and the number of reads removed.

    Followers of a log poll continuously, and their reads would crowd out everything else. The events in ``keep``
    always stay, with the other events of their operations.
    """
    seen: dict[Any, Any] = {}
    idle: set[tuple[int, int]] = set()
    for read in exchanges_of(events):
        if read.operation in (READ, READ_REGION) and (read.effect or read.responded) is not None:
            # A value in the NOTES region is written to all memories, so ignore which memory it was read from.
            place = read.process, read.region, read.register, read.memory if read.region != NOTES else -1
            nothing = isinstance(read.response, tuple) and not any(read.response)
            if nothing or read.response == seen.get(place):
                idle.add((read.process, read.number))
            seen[place] = read.response
    idle -= {(event.process, event.number) for event in keep if isinstance(event, Issued | TookEffect | Responded)}
    kept_ids = set(map(id, keep))
    kept = [
        event
        for event in events
        if not (isinstance(event, Issued | TookEffect | Responded) and (event.process, event.number) in idle)
        # Also drop the trace annotations that only repeat what the messages and decisions show.
        and not (isinstance(event, Noted) and _is_bookkeeping(event) and id(event) not in kept_ids)
    ]
    return kept, len(idle)


def _is_bookkeeping(note: Noted) -> bool:
    return note.what in (REQUEST_NOTE, RESULT_NOTE, EXECUTED) or str(note.what).startswith("_")


def describe_slots(deciding: Sequence[DecisionQuorum]) -> Iterator[tuple[DecisionQuorum, str]]:
    """Yield, for each slot, its first decision and a sentence that describes the slot."""
    slots: dict[int, list[DecisionQuorum]] = {}
    for each in deciding:
        slots.setdefault(each.decided.slot, []).append(each)
    for slot, (first, *others) in sorted(slots.items()):
        who = f"p{first.decided.process}"
        after = f" after {format_parties(first.parties)} had acknowledged it" if first.parties else ""
        same = [f"p{other.decided.process}" for other in others if other.decided.value == first.decided.value]
        followed = f"; {format_parties(same)} followed" if same else ""
        for other in others:
            if other.decided.value != first.decided.value:
                followed += f"; p{other.decided.process} decided {format_trace_value(other.decided.value, 60)}"
        yield (
            first,
            f"Slot {slot}, {format_trace_value(first.decided.value, 60)}: {who} decided it{after}{followed}.",
        )
