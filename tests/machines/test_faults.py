"""On three nodes, a crash at time 0 precedes the first operation, and the first decision is the earliest one."""

import pytest

from tests.machines import hosts
from tests.machines.crash_bounds import CRASH_BOUNDS

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

LATE_SENDER = """
import rayrdma
from tests.machines.hosts import tell

class Say(rayrdma.Record, frozen=True):
    value: str

class LateSender(rayrdma.Protocol):
    name = "late-sender"
    messages = (Say,)
    needs_memories = elects = False

    async def propose(self, value):
        if self.process.id == 0:
            self.process.broadcast(Say(value))
            await self.process.sleep(2000)
        else:
            value = (await self.process.receive(Say))[1].value
        self.process.decide(value)

result = rayrdma.Experiment(LateSender, scaling=rayrdma.ScalingConfig(machines=3), run=rayrdma.RunConfig("ray")).run()
tell([result.round_log[0].first_decider != 0, result.first_decision_delays])
"""


def test_each_crash_bound_decides_and_one_more_crash_blocks():
    with hosts.machines():
        assert hosts.run("-m", "tests.machines.crash_bounds") == [[bound.expected, [], []] for bound in CRASH_BOUNDS]


def test_the_first_decision_is_not_the_one_with_the_fewest_delays():
    with hosts.machines():
        assert hosts.run("-c", LATE_SENDER) == [[True, 1]]
