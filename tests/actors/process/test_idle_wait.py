"""A process between machines sleeps while it waits, and leaves the processor to the memories beside it."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from pathlib import Path

import pytest

from rayrdma.actors.laboratory.hosted_process import MemoryConnections
from rayrdma.actors.laboratory.loop import IDLE_SLEEP_S, ProcessLoop
from rayrdma.actors.laboratory.wiring import Wiring
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Value
from rayrdma.transports.tcp import TcpEnd
from rayrdma.transports.wire_format import FrameConnection

MILLISECONDS = 30


class Sleeping(Protocol):
    """Decides after a while how many steps that took."""

    name = "sleeping"
    elects = False

    async def propose(self, value: Value) -> None:
        await self.process.sleep(MILLISECONDS)
        self.process.decide(self.process.steps)  # type: ignore[attr-defined]


@pytest.mark.parametrize("ids", [[0], [0, 1]], ids=["alone", "two in an actor"])
def test_an_answer_that_nobody_waits_for_any_more_wakes_nobody(tmp_path: Path, ids: list[int]) -> None:
    scenario = Scenario(Sleeping, ("v0", "v1"), 1)
    loop = ProcessLoop(replace(Wiring.of(scenario, str(tmp_path)), tcp=True), ids, "127.0.0.1")
    late = os.eventfd(1)
    try:
        for id in ids:
            protocol, pulse = (FrameConnection(TcpEnd("tcp://127.0.0.1:0||", part, id, 0), []) for part in (0, -1))
            loop.set_connections(id, [MemoryConnections(protocol, pulse, answers=late)])
        listens = loop.listens()
        loop.connect_peers(listens["inboxes"], listens["pulses"], listens["keys"], {})
        reports = loop.run_round(1, 30.0, time.perf_counter_ns())
    finally:
        loop.close()
        os.close(late)
    assert reports[0].decided
    assert reports[0].value < 10 * MILLISECONDS / 1000 / IDLE_SLEEP_S
