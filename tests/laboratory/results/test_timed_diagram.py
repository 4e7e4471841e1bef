"""The diagram and the walk of a run with links: fractional times, lost messages and downtimes."""

import json
import re
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import pytest

from rayrdma import Down, Experiment, Links, Protocol, Record, RunConfig, ScalingConfig
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.results.diagram.exchanges import messages_of
from rayrdma.laboratory.results.diagram.shapes import Layout
from rayrdma.model.trace import CameUp, Delivered, Event, Lost, Noted, Sent, WentDown

from .test_diagram import laid_out, marks_of, svgs


class Beat(Record, frozen=True):
    pass


class Heart(Protocol):
    name = "heart"
    messages = (Beat,)
    needs_memories = elects = decides = False
    recovers = True

    async def propose(self, value):
        while True:
            self.process.send(1 - self.process.id, Beat())
            await self.process.sleep(2.5)


def observed(trace: Sequence[Event]) -> Observation:
    return Observation(Heart, 2, 0, [], ("a", "b"), [], trace=trace)


def layout_of(trace: Sequence[Event]) -> Layout:
    return laid_out(observed(trace))


BEAT = Beat()
EQUAL_MESSAGES = [
    Sent(0, 0, 1, BEAT),
    Sent(1, 0, 1, BEAT),
    Lost(1, 0, 1, BEAT),  # on the link, while an equal message is in flight
    Sent(2, 0, 1, BEAT),
    Delivered(3, 1, 0, BEAT),
    WentDown(4, 1),
    Sent(4.5, 0, 1, BEAT),
    Lost(5, 0, 1, BEAT),  # at the receiver, directly after the send of another
    Sent(5.5, 0, 1, BEAT),
    Lost(5.5, 0, 1, BEAT),  # on the link, although the receiver is down
    CameUp(6, 1),
    Delivered(7.5, 1, 0, BEAT),
]


def test_a_lost_message_is_never_paired_with_a_delivery():
    ends = [(each.sent, each.delivered, each.lost) for each in messages_of(EQUAL_MESSAGES)]
    assert ends == [(0, 4, None), (1, None, 2), (3, None, 7), (6, 11, None), (8, None, 9)]


def test_a_loss_is_drawn_where_it_happens():
    layout = layout_of(EQUAL_MESSAGES)
    receiver = layout.lanes[1].y
    assert [(mark.at, mark.y == receiver) for mark in marks_of(layout, "loss")] == [(2, False), (7, True), (9, False)]
    assert layout.strokes[2].tip.endswith("sent at 2 ms; lost at 5 ms")
    assert [(shade.left, shade.right, shade.is_down) for shade in layout.shades] == [(layout.x[5], layout.x[10], True)]


def test_the_walk_of_a_trace_tells_of_losses_and_downtimes():
    text = page(observed(EQUAL_MESSAGES))
    for sentence in "the message from p0 to p1 is lost", "p1 goes down", "p1 comes up", "the process is down":
        assert sentence in text


def test_microseconds_and_minutes_fit_one_axis():
    times = 0, 0.002, 0.005, 0.007, 30.007, 30.009, 120_000.001, 120_000.003
    layout = layout_of([Noted(time, 0, "tick", None) for time in times])
    assert layout.unit == "ms"
    texts = ["0", "0.002", "0.005", "0.007", "30.007", "30.009", "120,000.001", "120,000.003"]
    assert [tick.text for tick in layout.ticks] == texts
    assert all(10 < later.x - earlier.x < 500 for earlier, later in pairwise(layout.ticks))


def test_a_downtime_that_began_before_the_drawn_part_is_shaded():
    trace = [WentDown(0, 1), *(Noted(time, 0, "tick", None) for time in range(200))]
    layout = laid_out(observed(trace), max_events=100)
    assert [(shade.left, shade.right) for shade in layout.shades] == [(layout.lanes[1].left, layout.lanes[1].right)]


@pytest.mark.parametrize("schedule", ["constant", "jitter"])
def test_a_run_with_links_is_walked_by_the_simulator(tmp_path, schedule):
    links = Links(latency=0.3, jitter=0.1, loss=0.2, cpu="5us")
    config = RunConfig(duration=30, links=links, trace=True, storage=tmp_path, schedule=schedule)
    faults = [Down(0, 0, 4.5), Down(1, 10.25, 20)]
    result = Experiment(Heart, scaling=ScalingConfig(2), faults=faults, run=config).run()
    text = (Path(result.folder) / "diagram.html").read_text()
    assert list(svgs(text))
    assert json.loads(re.search(r'"why":("[^"]*")', text)[1]).endswith("a play has no links and no duration.")
    assert "inspecting it raised" not in text
