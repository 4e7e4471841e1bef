"""A process that gives itself for another one, in both engines: who gets a message knows whom it is from."""

from __future__ import annotations

import tempfile
import time
from dataclasses import replace

from rayrdma.actors.laboratory.loop import ProcessLoop
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine.generic import Noise
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value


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


def test_a_network_tells_the_true_sender() -> None:
    with tempfile.TemporaryDirectory(prefix="rr-", dir="/tmp") as folder:
        loop = ProcessLoop(replace(Wiring.of(SCENARIO, folder), tcp=True), [0, 1, 2], "127.0.0.1")
        try:
            listens = loop.listens()
            loop.connect_peers(listens["inboxes"], listens["pulses"], listens["keys"], {})
            reports = loop.run_round(1, 30.0, time.perf_counter_ns())
        finally:
            loop.close()
    assert reports[1].value == "p0: I am p2"
