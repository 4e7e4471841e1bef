"""In every engine, a task that a process's first step makes ready runs without waiting for an event."""

import msgspec
import pytest

import rayrdma
from rayrdma import Experiment, Pause, Protocol, Restart, RunConfig, explore
from rayrdma.laboratory.simulator.engine import Choices, simulate
from rayrdma.laboratory.simulator.explore.exhaustive.system import StateGraph
from rayrdma.laboratory.simulator.explore.run_to_play import replay_first_round
from rayrdma.model.trace import Decided
from tests.laboratory.simulator.test_exhaustive import ONCE, outcomes


async def wake_a_child(process):
    event = process.event()

    async def child():
        return await event

    with process.nursery() as nursery:
        task = nursery.start(child())
        event.set("v0")
        return await task


async def wake_a_child_after_a_restart(process):
    if process.id == 0 and not process.restarts:
        await process.event()
    return await wake_a_child(process)


class WakesAChild(Protocol):
    name = "wakes-a-child"
    needs_memories = elects = False

    async def propose(self, value):
        self.process.decide(await wake_a_child(self.process))


class WakesAChildAfterARestart(WakesAChild):
    recovers = True

    async def propose(self, value):
        self.process.decide(await wake_a_child_after_a_restart(self.process))


@pytest.mark.parametrize(
    ("protocol", "faults"),
    [(WakesAChild, []), (WakesAChild, [Pause(0, 0, 10)]), (WakesAChildAfterARestart, [Restart(0, 5)])],
    ids=["start", "paused start", "restart"],
)
def test_a_run_and_its_replay_decide(protocol, faults, tmp_path):
    result = Experiment(protocol, faults=faults, run=RunConfig(storage=tmp_path)).run()
    assert (result.verdict, result.decisions) == ("decided", {"p0": "v0", "p1": "v0", "p2": "v0"})
    assert rayrdma.replay(f"{result.folder}/replay.json").decisions == result.decisions


def test_a_random_search_finds_nothing():
    assert explore(WakesAChild, 20).verdict == "done"


def test_the_exhaustive_search_decides_in_every_schedule():
    assert outcomes(StateGraph(Experiment(WakesAChild).scenario(), ONCE))[1] == {("v0", "v0", "v0")}


@pytest.mark.parametrize("order", ["null", "[]"], ids=["by delays", "by order"])
@pytest.mark.parametrize(("field", "decisions"), [("", 0), (',"drains_starts":true', 3)], ids=["0.5.0", "later"])
def test_a_replay_keeps_the_rule_of_its_recording(order, field, decisions):
    recorded = f'{{"delays":[],"leaderships":[],"stabilises":0,"detection":1,"order":{order}{field}}}'
    scenario, choices = Experiment(WakesAChild).scenario(), msgspec.json.decode(recorded, type=Choices)
    assert len(next(simulate(scenario, [choices])).observation.decisions) == decisions
    trace = replay_first_round(scenario, choices, lambda stepper, event: True)
    assert sum(isinstance(event, Decided) for event in trace) == decisions
