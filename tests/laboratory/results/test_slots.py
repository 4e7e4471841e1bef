"""Space-time diagrams of a log, which decides slot after slot."""

from __future__ import annotations

import re
from dataclasses import replace

import msgspec

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.results.diagram.layout import lay_out
from rayrdma.laboratory.results.diagram.quorums import Trace
from rayrdma.laboratory.results.diagram.slots import without_idle_reads
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.operations import READ_KINDS
from rayrdma.model.trace import Decided, TookEffect
from tests.fuzz import Run, run


class Short(ReplicatedLog):
    """All labels have room."""

    waits = False


def steady() -> Run:
    """Nothing fails, and p0 leads."""
    return run(Short, 5, 3, 2, by=Constant())


def test_each_slot_is_told_with_its_commands_and_who_had_acknowledged_it() -> None:
    played = steady()
    text = page(played.observation)
    assert "3 processes and 2 clients, 3 memories" in text
    assert "Slot 1, open a session: p0 decided it after m0 and m1 had acknowledged it; " in text
    assert re.search(r"Slot \d, swap &#x27;v\d\.\d+&#x27;.*: p0 decided it after m0 and m1 had acknowledged it; ", text)
    assert "0x" not in text


def test_decisions_are_labelled_with_their_slot_and_clients_as_such() -> None:
    played = steady()
    events, _ = without_idle_reads(played.kernel.trace or ())
    trace = Trace(events, live=False)
    layout = lay_out(played.observation, trace, trace.decision_quorums())
    assert [lane.party for lane in layout.lanes if "client" in lane.remarks] == ["p3", "p4"]
    first = next(label for label in layout.labels if label.kind == "event" and label.process == 0)
    assert first.text.startswith("slot 1 decided")
    tips = [mark.tip for mark in layout.marks if mark.kind == "decision"]
    assert any(tip.startswith("p0 decides open a session in slot 1, ") for tip in tips)


def test_only_looks_that_find_nothing_new_are_left_out() -> None:
    whole = steady().kernel.trace or ()
    events, vain = without_idle_reads(whole)
    effects = [event for event in whole if isinstance(event, TookEffect)]
    kept = [event for event in events if isinstance(event, TookEffect)]
    assert len(effects) - len(kept) == vain > 0
    assert [event for event in kept if event.operation not in READ_KINDS] == [
        event for event in effects if event.operation not in READ_KINDS
    ]


def test_two_values_in_one_slot_are_a_disagreement_and_those_of_two_slots_are_none() -> None:
    played = steady()
    assert 'class="meet"' not in page(played.observation)
    trace = list(played.kernel.trace or ())
    decided = [place for place, event in enumerate(trace) if isinstance(event, Decided) and event.slot == 2]
    other = next(event for event in trace if isinstance(event, Decided) and event.slot == 3)
    trace[decided[-1]] = msgspec.structs.replace(trace[decided[-1]], value=other.value)
    text = page(replace(played.observation, trace=trace))
    assert re.search("p0 decided .* in slot 2, but p. decided .* in slot 2;", text)
    assert re.search("Slot 2, .*: p0 decided it after .*; p. followed; p. decided ", text)
