"""A run on Ray applies a protocol's own checks to a trace like the simulator's, or says why it could not."""

import os
import signal
from pathlib import Path

import pytest

from rayrdma import (
    After,
    Byzantine,
    Crash,
    Experiment,
    Partition,
    Pause,
    Protocol,
    ProtocolError,
    Record,
    Region,
    Restart,
    RunConfig,
    ScalingConfig,
    everyone,
    make_topology,
)
from rayrdma.actors.coordinator import Coordinator
from rayrdma.events import Crashed, Paused, Resumed
from rayrdma.laboratory.checks.registry import run_checks
from rayrdma.protocols import NAMED
from tests.laboratory.checks.cases import Case, Lingering, NoLock, SpinLock, cases, compare_engines, names_with

pytestmark = [pytest.mark.live, pytest.mark.slow, pytest.mark.usefixtures("on_ray")]


@pytest.mark.parametrize("case", cases(), ids=str)
def test_both_engines_agree(case):
    compare_engines(case, seed=1)


@pytest.mark.parametrize("case", cases()[1:6:2], ids=str)
def test_both_engines_agree_over_channels(case):
    compare_engines(case, seed=2, transport="ray-channel")


def test_an_own_check_turns_the_trace_on_and_its_records_are_drawn(tmp_path):
    assert Case(NoLock, "").run("ray", 0).verdict == "violated"
    assert "Held" in Path(Case(NoLock, "").run("ray", 0, trace=True, storage=tmp_path).diagram).read_text()


@pytest.mark.parametrize("name", NAMED)
def test_the_trace_of_a_built_in_protocol_passes_its_invariants(name):
    protocol = NAMED[name]
    victim = 2 if name == "mm-broadcast" else 0  # without its sender, a broadcast blocks
    crash = Crash(process=victim, at=After("operation" if protocol.needs_memories else "send", 2))
    faults = [crash, Pause(1, 0, 0.02)]
    scaling = ScalingConfig(processes_per_actor=2)
    result = Experiment(protocol, scaling=scaling, faults=faults, run=RunConfig("ray", rounds=3, trace=True)).run()
    assert (result.verdict, result.violations) == ("blocked" if name == "cheap-quorum" else "decided", [])
    assert "registers hold what was written" in result.checks


def test_the_trace_has_every_fault_and_the_events_of_those_who_crashed():
    faults = [
        Crash(process=0, at=After("write", 1)),
        Crash(memory=2, at=After("write", 1)),
        Pause(1, 0, 0.3),
        Partition((("p2",), ("m0",)), 0, 0.2),
    ]
    config = RunConfig("ray", "ray-channel", trace=True)
    with Coordinator.start(Experiment("disk-paxos", faults=faults, run=config).scenario()) as coordinator:
        observation = coordinator.run_round(1)
    crashes = {(event.what, event.number) for event in observation.trace if isinstance(event, Crashed)}
    assert crashes == {("process", 0), ("memory", 2)}
    assert [type(event) for event in observation.trace if isinstance(event, Paused | Resumed)] == [Paused, Resumed]
    assert any(event.process == 0 for event in observation.log)
    assert [each.violation for each in run_checks(observation) if each.violation] == []


def test_an_untraced_run_lists_the_invariants_as_not_run():
    result = Experiment("paxos", scaling=ScalingConfig(processes_per_actor=3), run=RunConfig("ray")).run()
    assert (result.verdict, result.checks) == ("decided", ["agreement", "validity", "integrity"])
    assert {each.reason for each in result.check_results[3:]} == {"a run on Ray needs --trace for this"}


def test_a_trace_that_is_too_long_gives_no_verdict():
    result = Case(SpinLock, "").run("ray", 0, max_events=20)
    assert (result.verdict, result.exit_code) == ("unknown", 2)
    assert result.reason == "the check one_holder could not run: the trace has more than 20 events; raise --max-events"


def test_a_protocol_that_never_comes_to_rest_gives_its_own_checks_no_verdict():
    class Beating(Lingering):
        async def propose(self, value):
            self.process.decide("v0")
            while True:
                await self.process.sleep(10)

    result = Case(Beating, "").run("ray", 0, timeout=2)
    assert (result.verdict, "still active at the timeout" in result.reason) == ("unknown", True)


def test_a_lost_actor_leaves_the_own_check_not_run():
    class Dying(SpinLock):
        async def propose(self, value):
            if self.process.id == 0:
                os.kill(os.getpid(), signal.SIGKILL)

    result = Experiment(Dying, run=RunConfig("ray")).run()
    assert result.verdict == "unknown"
    assert "one holder" in names_with(result, "not run")
    assert "an actor was lost" in result.reason


class Odd(Protocol):
    """Does what a memory does not number once: an operation of a stranger, and a swap that is sent twice."""

    name = "odd"
    needs_graph = recovers = True
    elects = False
    problem = ()

    @classmethod
    def regions(cls, n):
        return [Region("cell", n, everyone(n))]

    async def propose(self, value):
        own = self.process.id
        await self.process.write((own + 2) % 5, "cell", own, 1)
        await self.process.write(own, "cell", own, 1.0)
        await self.process.compare_and_swap(own, "cell", own, 1, (2, 3))
        cell = await self.process.read(own, "cell", own)
        self.process.decide(cell[0] if own in (1, 2) else 2)  # the Byzantine p4 may overwrite its neighbors' cells
        await self.process.sleep(100)


@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_odd_operations_and_a_repeated_decision_keep_the_trace_legal(transport):
    scaling = ScalingConfig(topology=make_topology("ring", processes=5), processes_per_actor=5)
    faults = [Restart(1, 0.05), Byzantine(4, "garbage")]
    result = Experiment(Odd, scaling=scaling, faults=faults, run=RunConfig("ray", transport, trace=True)).run()
    assert result.violations == []
    assert "one outstanding operation" in result.checks


def test_a_message_that_contradicts_its_annotation_is_named():
    class Number(Record, frozen=True):
        value: int

    class Sloppy(Protocol):
        name = "sloppy"
        needs_memories = elects = False
        messages = (Number,)

        async def propose(self, value):
            self.process.send((self.process.id + 1) % 3, Number(value))
            await self.process.receive(Number)

    with pytest.raises(ProtocolError, match="cannot send this Number: Expected `int`, got `str`"):
        Experiment(Sloppy, scaling=ScalingConfig(processes_per_actor=3), run=RunConfig("ray")).run()
