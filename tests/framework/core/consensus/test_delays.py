"""How many delays things take where every message takes one, and an operation on a memory two; in both engines."""

from __future__ import annotations

from collections import defaultdict

import pytest

from rayrdma.actors.coordinator import Coordinator
from rayrdma.framework.core.consensus.entries import LOG, LogShape
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.faults.plan import After, Crash
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.log_harness.replicated_log import Client, ReplicatedLog
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.model.operations import CHANGE_PERMISSION, READ, READ_RANGE, READ_REGION, WRITE, WRITE_RANGE
from rayrdma.model.regions import Value
from rayrdma.model.trace import Issued, Noted

MESSAGES = 2
"""Delays of a request and its answer."""
AT_LEADER, AT_FOLLOWER = "read at the leader", "read at a follower"
DELAYS = {"take-over": {8}, "commit": {2}, AT_LEADER: {2}, AT_FOLLOWER: {2}}


class Asking(ReplicatedLog):
    """Its client swaps and reads by turns, and notes how much deeper it is after a read."""

    clients = 1
    shape = LogShape(ring=64, chunks=8)

    async def propose(self, value: Value) -> None:
        if self.process.id < self.replicas:
            return await super().propose(value)
        client = Client(self.process, self.replicas, "c")
        with self.process.nursery() as nursery:
            nursery.start(client.listen())
            for _ in range(10):
                await client.swap()
                leader = self.process.leader()
                follower = 3 - leader  # process 0 is dead
                await client.read(follower)  # from now on it is up to date
                for what, replica in ((AT_LEADER, leader), (AT_FOLLOWER, follower)):
                    before = self.process.current.depth
                    await client.read(replica)
                    self.process.note(what, self.process.current.depth - before - MESSAGES)
        self.settled = True


def scenario(transport: str = "auto") -> Scenario:
    """The first leader dies as soon as it has written slot 1 on each memory; the next one decides that anew."""
    faults = (Crash(process=0, at=After("write", 3)),)
    return Scenario(Asking, ("", "", "", "c"), 3, faults, transport=transport, trace=True)


def delays(observation: Observation) -> dict[str, set[int]]:
    """Those of everything that was done."""
    assert check(observation) == []
    assert (observation.undecided, observation.holdup) == ({}, None)
    took = defaultdict(set)
    for decided in observation.decisions:
        if decided.depth:  # else this process was told
            took["take-over" if decided.slot == 1 else "commit"].add(decided.depth)
    for event in observation.trace or observation.log:
        if isinstance(event, Noted) and event.what in DELAYS:
            took[event.what].add(event.value)
    return took


def test_simulated() -> None:
    (run,) = simulate(scenario())
    observation: Observation = run.observation
    took = delays(observation)
    took[AT_FOLLOWER] = {min(took[AT_FOLLOWER])}  # it may have to wait for another look at the same memory
    assert took == DELAYS
    first = observation.decisions[0]
    operations = [
        event.operation
        for event in observation.trace or ()
        if isinstance(event, Issued)
        and event.region == LOG
        and event.process == first.process
        and event.time < first.time
    ]
    take_over = [operation for operation in operations if operation not in (READ, READ_REGION)]  # so it followed
    assert take_over == [CHANGE_PERMISSION] * 3 + [WRITE] * 3 + [READ_RANGE] * 3 + [WRITE_RANGE] * 3


@pytest.mark.live
def test_on_real_processes() -> None:
    """An operation may have to wait for another one on the same memory, so the least counts."""
    with Coordinator.start(scenario("shm")) as coordinator:
        took = delays(coordinator.run_round(1))
    assert {what: {min(depths)} for what, depths in took.items()} == DELAYS
