"""A duration does not turn a run that is stuck or undecided into a success."""

import pytest

from rayrdma import Crash, Protocol, Restart
from tests.laboratory.simulator.test_time import Ping, Timed, having, run


class Waits(Timed):
    settles = False

    async def propose(self, value):
        self.settled = self.settles
        await self.process.receive(Ping)


@pytest.mark.parametrize("duration", [None, 50])
@pytest.mark.parametrize(("settles", "verdict"), [(False, "blocked"), (True, "done")])
def test_a_deadlock_is_blocked_with_or_without_a_duration(duration, settles, verdict):
    assert run(having(Waits, settles=settles), duration=duration).verdict == verdict


class OnlyFirstDecides(Protocol):
    name = "only-first-decides"
    needs_memories = elects = False
    goes_on = True
    slot = 0

    async def propose(self, value):
        if self.process.id == 0:
            self.process.decide(value, slot=self.slot)
        while True:
            await self.process.sleep(5)


def test_a_live_process_that_has_not_decided_in_time_leaves_the_run_without_a_verdict():
    result = run(OnlyFirstDecides, duration=50)
    assert (result.verdict, result.cause) == ("unknown", "cut-off")
    assert result.reason == "p1 did not decide within 50 ms, so a longer --duration may help"
    assert run(OnlyFirstDecides, 2, [Crash(process=0, at=10)], duration=50).verdict == "unknown"
    assert run(having(OnlyFirstDecides, recovers=True), 2, [Restart(1, 10)], duration=50).verdict == "unknown"


def test_neither_a_crashed_process_nor_a_replica_of_a_log_owes_a_decision():
    assert run(OnlyFirstDecides, 2, [Crash(process=1, at=10)], duration=50).verdict == "done"
    assert run(having(OnlyFirstDecides, slot=1), duration=50).verdict == "done"
