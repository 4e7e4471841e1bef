"""A diagram marks the event with which a violation first shows, and its walk knows the step."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from rayrdma import Experiment, Observation, UsageError
from rayrdma.laboratory.results.diagram import page
from rayrdma.laboratory.results.diagram.slots import without_idle_reads
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.trace import Delivered, Event, Noted, Sent
from tests.laboratory.results.test_diagram import as_live, live_log_of, take_over
from tests.laboratory.results.test_slots import steady
from tests.laboratory.results.test_walk import Alike, Count, on_page


def crowded() -> Observation:
    """A run of twelve processes with 3,000 events, in which nothing is decided."""
    events: list[Event] = []
    for number in range(1500):
        process = (number + 4) % 12
        events += [Sent(number, process, 0, Count(number)), Noted(number, process, "round", number)]
    return Observation(Alike, 12, 0, [], ("a",) * 12, [], trace=events)


def marked(observation: Observation, position: int, **more) -> str:
    """Return the sentence at which the page opens, after checking that its step and the mark belong to it."""
    text = page(observation, "violated", "wrong", violation_at=position, **more)
    walk = on_page(text)
    assert walk.violation is not None
    landmark = walk.landmarks[walk.violation]
    step, sentence = landmark.step, landmark.told
    assert re.sub(r" to p\d+:", ":", sentence) in [re.sub(" to .*?:", ":", told) for told in walk.steps[step].told]
    (x,) = re.findall(r'id="violation"><title>[^<]+</title><circle class="violation" cx="([\d.]+)"', text)
    assert float(x) == landmark.place[0] >= walk.steps[step].place[0] - 0.1
    return sentence


@pytest.mark.parametrize("form", [lambda observation: observation, as_live], ids=["simulated", "live"])
def test_an_event_of_any_kind_can_be_the_violation(form):
    observation = form(take_over().observation)
    positions = {type(event): position for position, event in enumerate(observation.trace)}
    assert len({marked(observation, position) for position in positions.values()}) == len(positions) >= 7


def test_a_rerun_opens_at_the_same_event_as_the_trace_alone():
    scenario = Experiment(Alike).scenario()
    (simulated,) = simulate(scenario)
    for position in 0, 9, len(simulated.observation.trace) - 1:
        rerun = marked(simulated.observation, position, made_by=(scenario, simulated.choices))
        assert rerun == marked(simulated.observation, position)


@pytest.mark.parametrize("position", [1, 1501, 2999])
def test_a_long_run_is_cropped_around_the_violation(position):
    assert marked(crowded(), position, max_events=1000).endswith(f"notes round: {position // 2}")


def test_an_event_that_a_log_does_not_draw_is_drawn_if_it_violates():
    observation = steady().observation
    observation = replace(observation, trace=observation.trace[:300])
    drawn = set(map(id, without_idle_reads(observation.trace)[0]))
    hidden = {type(event): position for position, event in enumerate(observation.trace) if id(event) not in drawn}
    assert len({marked(observation, position) for position in hidden.values()}) == len(hidden) == 4


def test_the_position_is_that_in_the_log_before_its_clocks_are_aligned():
    log = [Delivered(1.0, 1, 0, Count(7)), Noted(2.0, 2, "other", 0), Sent(5.0, 0, 1, Count(7))]
    assert marked(live_log_of(log), 0) == "p1 hears from p0: Count(7)"


def test_cited_events_are_linked_also_if_their_clock_is_corrected():
    log = [Delivered(1.0, 1, 0, Count(7)), Noted(2.0, 2, "other", 0), Sent(5.0, 0, 1, Count(7))]
    foreign = Noted(0, 0, "of another run", 0)
    text = page(live_log_of(log), "violated", "<one>\ntwo\nthree", cited=[[log[2], log[0]], [foreign], [log[1]], log])
    (lines,) = re.findall('<p class="verdict bad">(.*?)</p>', text, re.DOTALL)
    assert re.sub("<.*?>", "", lines) == "violated: &lt;one&gt; step 2, step 3\ntwo\nthree step 1"


def test_without_a_violation_nothing_is_marked():
    text = page(crowded(), "done")
    assert on_page(text).violation is None
    assert 'id="violation"' not in text
    assert "No process decided" not in text, "its protocol decides nothing"


@pytest.mark.parametrize("position", [-1, 3000])
def test_a_position_outside_the_run_is_refused(position):
    with pytest.raises(UsageError, match=f"3000 events, and none at {position};"):
        page(crowded(), violation_at=position)
