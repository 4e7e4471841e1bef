"""Processes that are down for a while, or join late, in a live round."""

import pytest

from rayrdma import Crash, Down, Experiment, Links, RunConfig, ScalingConfig
from rayrdma.actors.tracing.merge import merge_trace
from rayrdma.events import CameUp, Delivered, LeaderChanged, Lost, Responded, Restarted, Sent, WentDown
from rayrdma.laboratory.faults.parsing import parse_crashes
from rayrdma.protocols.dissemination import Decision as Word
from tests.actors.hosts import observed
from tests.actors.timed import LAYOUTS, kinds, timed

layouts = pytest.mark.parametrize("groups", LAYOUTS.values(), ids=LAYOUTS)


def story(observation):
    return [type(event) for event in kinds(observation, WentDown, CameUp, Restarted)]


@pytest.mark.sampled
@layouts
@pytest.mark.parametrize("links", [None, Links(5, cpu=0.1)], ids=["no links", "links"])
def test_a_process_misses_the_messages_of_its_downtime_and_restarts_with_its_stable_storage(groups, links):
    async def listen(process):
        while process.id == 0:
            process.send(1, Word(process.now()))
            await process.sleep(10)
        process.stable["starts"] = process.stable.get("starts", 0) + 1
        while True:
            await process.receive(Word)
            process.note("starts", process.stable["starts"])

    observation = observed(timed(listen, faults=[Down(1, 0.3, 0.6)], links=links, duration=900.0), *groups)
    assert story(observation) == [WentDown, CameUp, Restarted]
    starts = observation.samples["starts"]
    assert all(at >= 600 for at, count in zip(starts.times, starts.values, strict=True) if count == 2)
    assert {*starts.values} == {1, 2}
    lost = [event.message.value for event in kinds(observation, Lost)]
    delivered = [event.message.value for event in kinds(observation, Delivered)]
    assert 0 < max(lost) < 600
    assert not {*lost} & {*delivered}


@layouts
def test_processes_that_join_together_have_not_restarted_and_hear_each_other(groups):
    async def greet(process):
        process.note("began", process.now())
        process.broadcast(Word("hello"))
        for _ in range(3):
            await process.receive(Word)

    observation = observed(timed(greet, faults=[Down(process, 0, 0.1) for process in range(3)]), *groups)
    assert (observation.ended, observation.crashed, kinds(observation, Lost, Restarted)) == (True, frozenset(), [])
    assert observation.samples["began"].percentile(0) >= 100


def test_a_process_that_has_returned_runs_again_after_each_downtime_however_short():
    async def start(process):
        process.note("restarts", process.restarts)

    faults = [Down(0, 1e-6, 2e-6), Down(0, 0.1, 0.100001)]
    observation = observed(timed(start, 1, faults), [0])
    assert story(observation) == [WentDown, CameUp, Restarted] * 2
    assert [*observation.samples["restarts"].values] == [0, 1, 2]


def test_a_response_waits_for_the_end_of_the_downtime():
    async def write(process):
        await process.write(0, "door", 0, "open")

    observation = observed(timed(write, 1, [Down(0, 0.2, 0.5)], 1, links=Links(125)), [0])
    assert [type(each) for each in kinds(observation, CameUp, Responded)] == [CameUp, Responded, Responded]


def test_a_process_that_crashes_while_it_is_down_stays_away():
    async def start(process):
        process.note("began", process.now())
        await process.sleep(400)

    observation = observed(timed(start, 2, [Down(0, 0, 0.3), Crash(process=0, at=0.05)]), [0, 1])
    assert ([*observation.samples["began"].processes], story(observation)) == ([1], [WentDown])


@layouts
def test_omega_passes_over_a_process_while_it_is_down(groups):
    async def follow(process):
        if process.id:
            await process.deposed(0)
            await process.deposed(1)

    observation = observed(timed(follow, faults=[Down(0, 0, 0.4)], elects=True), *groups)
    assert [each.leader for each in kinds(observation, LeaderChanged) if each.process == 2] == [1, 0]


def test_a_loss_is_merged_after_its_send_and_never_taken_for_a_delivery():
    """The receiver's clock is early, and all messages are equal."""
    sender = [Sent(5, 0, 1, "m"), Lost(6, 0, 1, "m"), Sent(7, 0, 1, "m"), Sent(9, 0, 1, "m")]
    receiver = [Delivered(0, 1, 0, "m"), Lost(0, 0, 1, "m")]
    trace = merge_trace(timed(None, 2), {0: sender, 1: receiver}, {}, {}, returned={1})
    assert [type(event) for event in trace] == [Sent, Lost, Sent, Delivered, Sent, Lost]


def test_the_loss_of_a_message_to_oneself_is_not_that_of_the_preceding_one():
    log = [Sent(0, 0, 0, "own"), Sent(1, 0, 1, "other"), Lost(2, 0, 0, "own")]
    trace = merge_trace(timed(None, 2), {0: log}, {}, {}, returned={0, 1})
    assert trace == [*log, Delivered(2, 1, 0, "other")]


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("per_actor", [1, 5])
def test_a_set_of_processes_joins_late_and_learns_the_decision(on_ray, per_actor):
    scaling = ScalingConfig(processes=5, memories=3, processes_per_actor=per_actor)
    faults = parse_crashes("p0-p1@0-500ms:down")
    run = RunConfig("ray", trace=True, links=Links(2))
    result = Experiment("protected-memory-paxos", scaling=scaling, run=run, faults=faults).run()
    assert (result.verdict, len(result.decisions), result.never_struck) == ("decided", 5, [])
