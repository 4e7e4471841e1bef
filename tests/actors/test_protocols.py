"""Every protocol on real actors: it decides, agrees, and counts the simulator's delays.

Over channels, for the parity suite holds the transports against each other. Those that are in the table decide in its
live part, `tests/cli/test_live.py`, over shm.
"""

from __future__ import annotations

from collections import Counter

import pytest

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.checks.registry import check
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import DiskPaxos, FastAndRobust, Paxos, ProtectedMemoryPaxos
from rayrdma.protocols.fast_paxos import FastPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from tests.protocols.patient import PATIENT
from tests.protocols.test_delays import DELAYS

pytestmark = pytest.mark.live

MIN_ROUNDS, MAX_ROUNDS = 10, 100
IN_THE_TABLE = {Paxos, DiskPaxos, ProtectedMemoryPaxos, FastAndRobust}


@pytest.mark.sampled
@pytest.mark.parametrize(
    "protocol", [each for each in DELAYS if each not in IN_THE_TABLE], ids=lambda protocol: protocol.name
)
def test_rounds_decide_in_the_delays_of_the_common_case(on_ray: str, protocol: type[Protocol]) -> None:
    memories = 3 if protocol.needs_memories else 0
    inputs = ("a", "a", "a") if protocol is FastPaxos else ("a", "b", "c")  # where all propose, values would collide
    scenario = Scenario(PATIENT.get(protocol, protocol), inputs, memories, rounds=MAX_ROUNDS, transport="ray-channel")
    # They look at each other's books: how deep a decision is depends on what has come when they look.
    has_fixed_depth = not issubclass(protocol, RobustBackup)
    depths = Counter[int]()
    with Coordinator.start(scenario) as coordinator:
        assert coordinator.transports == ({"ray-channel": 9} if memories else {})
        for observation in coordinator.rounds():
            assert check(observation) == []
            assert {decided.process for decided in observation.decisions} == {0, 1, 2}
            assert (observation.undecided, observation.holdup) == ({}, None)
            depths[observation.decisions[0].depth] += 1
            # On a loaded machine, most rounds may be deeper: a vote overtakes its proposal, or Omega suspects a leader.
            if depths.total() >= MIN_ROUNDS and (DELAYS[protocol] in depths or not has_fixed_depth):
                break
    assert min(depths) == DELAYS[protocol] or not has_fixed_depth, depths
