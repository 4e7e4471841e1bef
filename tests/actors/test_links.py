"""The cost of links in a live round."""

from dataclasses import replace
from unittest import mock

import pytest

from rayrdma import After, Crash, Experiment, Links, Partition, Pause, Protocol, RunConfig, ScalingConfig
from rayrdma.actors.host import channel
from rayrdma.events import Delivered, LeaderChanged, Lost, Sent, TookEffect
from rayrdma.laboratory.link_model import LinkModel
from rayrdma.protocols.dissemination import Decision as Word
from tests.actors.hosts import observed
from tests.actors.timed import LAYOUTS, kinds, timed
from tests.protocols.graphs.runs import ring

layouts = pytest.mark.parametrize("groups", LAYOUTS.values(), ids=LAYOUTS)
MATRIX = [[0, 10, 30], [20, 0, 5], [40, 5, 0]]


def arrivals(observation):
    """Return the times that each process has noted as "at"."""
    samples = observation.samples["at"]
    pairs = [*zip(samples.processes, samples.values, strict=True)]
    return {process: [at for each, at in pairs if each == process] for process in samples.processes}


def sending(*values):
    """Return code with which p0 broadcasts the values, and each process notes how long each took and checks it."""

    async def code(process):
        for value in values if process.id == 0 else ():
            process.broadcast(Word(value))
        for value in values:
            assert (await process.receive(Word))[1].value == value
            process.note("at", process.now())

    return code


@layouts
@pytest.mark.parametrize("value", ["immutable", ["mutable"], "x" * 2 * channel.BUNDLE_BYTES], ids=lambda each: each[0])
def test_each_receiver_of_a_broadcast_has_its_own_latency(groups, value):
    at = arrivals(observed(timed(sending(value), links=Links([[0, 250, 20]] * 3)), *groups))
    assert 20 <= at[2][0] < 250 <= at[1][0]


@layouts
def test_a_round_trip_takes_both_latencies(groups):
    async def ping(process):
        for _ in range(5):
            began = process.now()
            if process.id == 0:
                process.send(1, Word("ping"))
                await process.receive(Word)
                process.note("message", process.now() - began)
            elif process.id == 1:
                process.send((await process.receive(Word))[0], Word("pong"))
            else:
                await process.write_each("door", 0, "open", 2)
                process.note("memory", process.now() - began)

    samples = observed(timed(ping, memories=3, links=Links(MATRIX), trace=False), *groups).samples
    assert 30 <= samples["message"].percentile(0) < 45
    assert 10 <= samples["memory"].percentile(0) < 25, "the second nearest memory completes the quorum"


@layouts
def test_bandwidth_and_cpu_are_queues(groups):
    at = arrivals(observed(timed(sending(*["x" * 1000] * 5), links=Links(0, bandwidth=100)), *groups))
    assert all(at[2][number] >= 20 * (number + 1) for number in range(5))
    at = arrivals(observed(timed(sending(*"abcde"), links=Links(0, cpu=5)), *groups))
    assert all(at[2][number] >= 15 * (number + 1) + 5 for number in range(5))
    assert all(at[0][number] >= 75 + 5 * (number + 1) for number in range(5)), "p0 receives after it has sent"


def test_a_memory_operation_has_bandwidth_but_no_loss_and_no_cpu():
    async def store(process):
        await process.write(0, "door", 0, "x" * 100)
        process.note("at", process.now())
        assert await process.read(0, "door", 0) == "x" * 100
        process.note("at", process.now())

    links = Links(1, loss=0.99, bandwidth=5, cpu=60_000)
    written, read = arrivals(observed(timed(store, 1, memories=1, links=links), [0]))[0]
    assert (written >= 22, read - written >= 22) == (True, True)


def test_a_local_step_crosses_no_link():
    async def store(process):
        await process.write(process.id, "door", 0, "open")

    scenario = timed(store, memories=3, links=Links(60_000), steps_locally=True)
    assert observed(replace(scenario, graph=ring(3)), range(3)).ended


@layouts
def test_ordered_links_keep_the_order_that_jitter_would_change(groups):
    async def collect(process):
        for number in range(30) if process.id == 0 else ():
            process.send(1, Word(number))
        for _ in range(30) if process.id == 1 else ():
            process.note("at", (await process.receive(Word))[1].value)

    for ordered in False, True:
        order = arrivals(observed(timed(collect, links=Links(1, jitter=100, ordered=ordered)), *groups))[1]
        assert (order == sorted(order)) == ordered


@layouts
def test_each_lost_message_has_an_event_and_no_delivery(groups):
    async def shout(process):
        for _ in range(200) if process.id == 0 else ():
            process.broadcast(Word("same"))
        if process.id == 1:  # p2 returns at once, so the trace must supply its deliveries
            await process.receive(Word)

    observation = observed(timed(shout, links=Links(2, loss=0.5)), *groups)
    lost, delivered = kinds(observation, Lost), kinds(observation, Delivered)
    for process in 1, 2:
        assert 60 < (count := sum(each.to == process for each in lost)) < 140
        assert sum(each.process == process for each in delivered) == 200 - count
    assert {each.to for each in lost} == {1, 2}, "a message to oneself is never lost"
    assert len(kinds(observation, Sent)) == observation._count_costs().until_end.messages == 600


@layouts
def test_a_partition_adds_to_the_latency(groups):
    async def reach(process):
        await sending("hello")(process)
        if process.id == 1:
            began = process.now()
            await process.write(0, "door", 0, "open")
            process.note("memory", process.now() - began)

    slow = Partition((("p0", "m0"), ("p1",)), 0, 60, slow=0.05)
    observation = observed(timed(reach, faults=[slow], memories=1, links=Links(20)), *groups)
    assert arrivals(observation)[1][0] >= 70
    assert observation.samples["memory"].values[0] >= 140


@layouts
def test_what_a_process_has_sent_outlives_its_crash(groups):
    async def last_words(process):
        if process.id == 0:
            process.send(1, Word("bye"))
            await process.write(0, "door", 0, "open")
        elif process.id == 1:
            await process.receive(Word)

    crash = Crash(process=0, at=After("write", 1))
    observation = observed(timed(last_words, faults=[crash], memories=1, links=Links(30)), *groups)
    assert (len(kinds(observation, TookEffect)), len(kinds(observation, Delivered))) == (1, 1)


def test_a_message_may_reach_the_cpu_of_a_process_that_has_left():
    async def call(process):
        if process.id == 0:
            process.send(1, Word("hello"))
            await process.sleep(300)

    scenario = timed(call, 2, [Crash(process=1, at=5)], links=Links(20, cpu=1), duration=100.0)
    with mock.patch.object(LinkModel, "receive", return_value=None):  # as if it stopped before handling the message
        assert observed(scenario, [0, 1]).has_run_its_duration


def test_an_operation_takes_effect_while_its_process_is_paused():
    async def write(process):
        await process.write(0, "door", 0, "open")

    scenario = timed(write, 1, [Pause(0, 0.2, 60)], 1, links=Links(250), duration=500.0)
    assert len(kinds(observed(scenario, [0]), TookEffect)) == 1


@pytest.mark.sampled
@layouts
def test_news_of_a_crash_takes_the_latency_and_slow_links_depose_nobody(groups):
    async def follow(process):
        await process.deposed(0)
        process.note("at", process.now())

    links = Links([[0, 100, 400], [900, 0, 900], [900, 900, 0]])
    scenario = timed(follow, faults=[Crash(process=0, at=0.2)], links=links, duration=5000.0, elects=True)
    observation = observed(scenario, *groups)
    assert [(each.process, each.leader) for each in kinds(observation, LeaderChanged)] == [(1, 1), (2, 1)]
    at = arrivals(observation)
    assert (at[1][0] >= 300, at[2][0] >= 600) == (True, True)


class Unanswered(Protocol):
    name = "unanswered"
    messages = (Word,)
    needs_memories = elects = False

    async def propose(self, value):
        for _ in range(20):
            self.process.broadcast(Word(value))
        for _ in range(60):
            await self.process.receive(Word)
        self.process.decide(value)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("per_actor", [1, 3])
def test_a_round_comes_to_rest_only_when_its_links_are_empty(on_ray, per_actor):
    run = RunConfig("ray", links=Links(1500, loss=0.5), trace=True, timeout=100)
    result = Experiment(Unanswered, scaling=ScalingConfig(processes_per_actor=per_actor), run=run).run()
    assert result.verdict == "blocked"
    run = replace(run, links=Links(1500))
    scaling = ScalingConfig(processes_per_actor=per_actor)
    assert Experiment(Unanswered, scaling=scaling, run=run, inputs=["v"] * 3).run().verdict == "decided"
