"""The clock, the duration and the samples of a live round."""

import time
from pathlib import Path

import pytest

from rayrdma import Crash, Experiment, Pause, Protocol, RunConfig, ScalingConfig
from rayrdma.actors import clocks
from rayrdma.actors.host import agenda
from rayrdma.actors.tracing import notebook
from rayrdma.events import Sent
from rayrdma.laboratory.inputs import event_limit
from rayrdma.laboratory.results.result import Cause
from rayrdma.laboratory.results.verdict import judge
from rayrdma.model.trace import encode_trace
from rayrdma.protocols.dissemination import Decision as Word
from tests.actors.hosts import observed
from tests.actors.timed import LAYOUTS, kinds, timed

layouts = pytest.mark.parametrize("groups", LAYOUTS.values(), ids=LAYOUTS)


@pytest.mark.parametrize("nap", [0.1, 0.6, 1.6])
def test_a_short_sleep_takes_its_own_time(nap):
    async def sleep(process):
        for _ in range(40):
            began = process.now()
            await process.sleep(nap)
            process.note("took", process.now() - began)

    best = observed(timed(sleep, 1, trace=False), [0]).samples["took"].percentile(0)
    # Waiting by whole milliseconds ends 0.4 ms late here. On a loaded machine, yielding the core takes any time.
    assert nap <= best < nap + (0.3 if agenda.HAS_ALARM and nap > 0.5 else 20)


@layouts
def test_a_round_stops_at_its_duration_with_a_consistent_trace(groups):
    async def chatter(process):
        while True:
            process.note("left", process.duration - process.now())
            process.broadcast(Word("hello"))
            await process.write(0, "door", 0, process.id)
            await process.sleep(3)

    observation = observed(timed(chatter, memories=1, duration=300.0), *groups)
    assert (observation.has_run_its_duration, observation.stopped_at, observation.ended) == (True, 0.3, False)
    assert judge(observation, [], ended=True).cause is Cause.DURATION
    assert len(kinds(observation, Sent)) == 3 * len(observation.samples["left"]) > 0


def test_no_timer_fires_after_the_duration():
    async def oversleep(process):
        await process.sleep(100.01)
        process.note("woke", 1)

    assert observed(timed(oversleep, 1, duration=100.0), [0]).samples == {}


def test_a_returned_process_that_is_paused_at_the_end_receives_nothing():
    async def call(process):
        while process.id:
            process.send(0, Word("hello"))
            await process.sleep(5)

    assert observed(timed(call, 2, [Pause(0, 0.2, 60)], duration=300.0), [0, 1]).has_run_its_duration


def test_the_trace_of_a_round_with_a_duration_may_take_half_the_free_ram(monkeypatch):
    monkeypatch.setattr(event_limit, "bytes_available", lambda: 10**10)
    assert (timed(None).event_limit, timed(None, duration=1.0).event_limit) == (10**6, 10**7)


async def count(process):
    for number in range(3):
        process.note("number", 10 * process.id + number)
        await process.sleep(1)
    process.note("word", Word("done"))


@layouts
@pytest.mark.parametrize("trace", [False, True])
def test_numbers_are_samples_in_time_order_with_or_without_a_trace(groups, trace):
    observation = observed(timed(count, trace=trace), *groups)
    (samples,) = observation.samples.values()
    pairs = sorted(zip(samples.processes, samples.values, strict=True))
    assert pairs == [(process, 10 * process + number) for process in range(3) for number in range(3)]
    assert [*samples.times] == sorted(samples.times)
    assert encode_trace(observation.log).count(b'"done"') == 3


def test_samples_go_on_when_the_notes_are_cut_short(monkeypatch):
    monkeypatch.setattr(notebook, "MAX_UNTRACED_NOTES", 4)
    observation = observed(timed(count, trace=False), range(3))
    assert [note.what for note in observation.log] == [*["number"] * 4, notebook.OMITTED]
    assert len(observation.samples["number"]) == 9


@pytest.mark.parametrize("wrong_by_s", [0, 3600, -2])
def test_the_offset_of_a_node_is_right_even_if_its_wall_clock_is_wrong(wrong_by_s):
    def read():
        time.sleep(0.002)  # the way there is longer than the way back
        monotonic, wall = clocks.read_clocks()
        return clocks.ClockReading(monotonic + 10**15, wall + wrong_by_s * 10**9)

    offset = clocks.measure_offset(read)
    assert abs(offset.offset_ns - 10**15) <= (offset.error_ns if wrong_by_s else 100_000)
    assert clocks.clock_error_ms([clocks.ClockOffset(), offset], 20) == pytest.approx(offset.error_ns / 1e6 + 1)
    assert clocks.clock_error_ms([clocks.ClockOffset()], 20) == 0


class Ticking(Protocol):
    """Decides at once, which must not end a round that has a duration."""

    name = "ticking"
    needs_memories = elects = False
    goes_on = True

    async def propose(self, value):
        self.process.decide("v0")
        while True:
            self.process.note("tick", self.process.now())
            await self.process.sleep(10)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("per_actor", [1, 3])
def test_a_duration_outlasts_the_decisions_and_the_timeout(on_ray, per_actor, tmp_path):
    run = RunConfig("ray", duration="2s", timeout=1, storage=tmp_path)
    scaling = ScalingConfig(processes_per_actor=per_actor)
    result = Experiment(Ticking, scaling=scaling, run=run, faults=[Crash(process=1, at="1s")]).run()
    assert (result.verdict, result.cause, result.never_struck) == ("done", Cause.DURATION, [])
    ticks = result.samples["tick"]
    last = dict(zip(ticks.processes, ticks.values, strict=True))
    assert last == pytest.approx({0: 2000, 1: 1000, 2: 2000}, abs=400)
    assert Path(result.folder, "trace.jsonl").read_text().count('"tick"') == len(ticks)
