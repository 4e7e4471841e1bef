"""Most runs of a Byzantine protocol end at their last decision, and nothing is missed or made up by that."""

from __future__ import annotations

import pytest

from rayrdma import Protocol, Violation
from rayrdma.laboratory.checks.observation import notes
from rayrdma.laboratory.simulator.explore.draw import draw
from rayrdma.laboratory.simulator.explore.hunt import hunt

SEEDS = range(100)


class GoesOn(Protocol):
    """Everybody decides after a while, and says something a while later."""

    name = "goes-on"
    byzantine = True
    needs_memories = elects = False
    slots = (0,)
    waits = 100

    async def propose(self, value):
        for _ in range(self.waits):
            await self.process.sleep(1)
        for slot in self.slots:
            await self.process.sleep(1)
            self.process.decide("v0", slot)
        await self.process.sleep(100_000)
        self.process.note("done", None)


def nobody_is_done(observation):
    done = {note.process for _, note in notes(observation, "done")}
    return Violation("done", "all are done") if len(done) == observation.n else None


def all_are_done(observation):
    return None if nobody_is_done(observation) else Violation("not done", "somebody is not done")


def wrong(**attributes):
    return set(hunt(type("Changed", (GoesOn,), attributes), SEEDS, "swarm", [], enough=len(SEEDS)).findings)


@pytest.mark.slow
def test_what_goes_wrong_after_the_last_decision_is_looked_for_in_every_tenth_run() -> None:
    assert wrong(checks=(nobody_is_done,)) == {*range(5), *range(50, 55)}


def test_invariants_are_looked_at_after_every_early_decision() -> None:
    assert wrong(checks=(nobody_is_done,), waits=3) == set(SEEDS)


@pytest.mark.slow
def test_a_check_does_not_miss_what_was_still_to_come() -> None:
    assert wrong(checks=(all_are_done,)) == set()


@pytest.mark.slow
def test_logs_and_protocols_that_recover_or_know_crashes_only_are_run_to_their_end() -> None:
    for attributes in ({"slots": (1, 2)}, {"recovers": True}, {"decides": False}, {"byzantine": False}):
        protocol = type("Changed", (GoesOn,), {**attributes, "checks": (nobody_is_done,)})
        assert len(hunt(protocol, range(5, 15), "swarm", [], enough=10).findings) == 10, attributes


def test_a_run_that_is_ended_so_counts_as_one_that_came_to_an_end() -> None:
    protocol = type("Early", (GoesOn,), {"waits": 0})
    tally = hunt(protocol, range(5, 15), "swarm", [])
    assert tally.ended == 10
    assert tally.events < sum(len(draw(protocol, seed, "swarm", []).run().numbers) for seed in range(5, 15))
