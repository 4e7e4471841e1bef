"""The ticks with which a leader evicts blockers (rule W4)."""

import asyncio

import pytest

from rayrdma.framework.core.coroutines import tail
from rayrdma.framework.core.coroutines.planner import CLEANUP_NS, DRAIN_NS, Planner
from tests.framework.core.coroutines.driver import Driven


class Lingering:
    def __init__(self):
        self.log = []

    async def wait(self):
        position = len(self.log)
        self.log.append("started")
        try:
            await asyncio.Event().wait()
        finally:
            self.log[position] = "cleaning up"
            await asyncio.Event().wait()

    def touch(self):
        pass


@pytest.mark.parametrize("pause_ns", [0, 10 * CLEANUP_NS])
def test_an_evicted_call_has_time_to_clean_up_even_if_the_leader_was_paused(monkeypatch, pause_ns):
    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", 20)
    actor = Driven(Lingering)
    actor.start("wait")
    for _ in range(22):
        actor.call("touch")
    assert actor.blockers() == ["wait"]
    planner = Planner(actor.machine)
    assert planner.plan(actor.now_ns) is None
    actor.now_ns += DRAIN_NS + pause_ns
    actor.tick(planner.plan(actor.now_ns))
    assert actor.value.log == ["cleaning up"]
    assert planner.plan(actor.now_ns + CLEANUP_NS - 1) is None
    assert planner.holds_until_ns > actor.now_ns + CLEANUP_NS
    assert planner.plan(actor.now_ns + CLEANUP_NS).force
