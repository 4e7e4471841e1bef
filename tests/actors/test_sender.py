"""A process that gives itself for another one, in both engines: who gets a message knows whom it is from."""

from __future__ import annotations

import pytest

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine.generic import Noise
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from tests.actors.hosts import decisions


class Listening(Protocol):
    """Process 1 decides what it heard first, and the others nothing of interest."""

    name = "listening"
    elects = False
    needs_memories = False
    messages = (Noise,)

    async def propose(self, value: Value) -> None:
        if self.process.id == 1:
            sender, word = await self.process.receive(Noise)
            value = f"p{sender}: {word.anything}"
        self.process.decide(value)


class Impostor(Behaviour):
    name = "impostor"

    async def run(self, value: Value) -> None:
        self.process.id = 2
        self.process.send(1, Noise("I am p2"))


SCENARIO = Scenario(Listening, ("v0", "v1", "v2"), 0, faults=(Byzantine(0, Impostor),))


def test_the_simulator_tells_the_true_sender() -> None:
    kernel = Kernel(Listening, SCENARIO.inputs, 0, Constant(), SCENARIO.faults)
    kernel.run()
    kernel.close()
    assert {decided.process: decided.value for decided in kernel.decisions}[1] == "p0: I am p2"


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize("groups", [[[0, 1, 2]], [[0, 2], [1]]], ids=["one host", "two hosts"])
def test_a_live_run_tells_the_true_sender(groups, tcp) -> None:
    assert decisions(SCENARIO, *groups, tcp=tcp)[1] == "p0: I am p2"
