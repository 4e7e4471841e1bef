"""How long a value may be that Robust Backup, Preferential Paxos and Fast & Robust are given."""

from __future__ import annotations

import random

import pytest

from rayrdma import Byzantine, Experiment, RunConfig, UsageError
from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import CheapQuorum, FastAndRobust, PreferentialPaxos, RobustBackupPaxos
from tests.schedules import schedules

PROTOCOLS: tuple[type[Protocol], ...] = (RobustBackupPaxos, PreferentialPaxos, FastAndRobust)


@pytest.mark.parametrize("protocol", [CheapQuorum, *PROTOCOLS], ids=lambda protocol: protocol.name)
def test_a_value_that_is_too_long_is_not_proposed(protocol: type[Protocol]) -> None:
    """Others would have to repeat it; the longest that may be proposed leaves room for everything."""
    with pytest.raises(UsageError, match="a proposed value of 259 bytes is too long; the limit is 256"):
        Experiment(protocol, ["x" * 256] * 3).run()


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda protocol: protocol.name)
def test_the_longest_values_leave_room_for_everything(protocol: type[Protocol]) -> None:
    for seed in schedules(15):
        values = [f"{id}{'x' * 252}" for id in range(3)]
        lawless = [Byzantine(seed % 3, random.Random(seed).choice(attacks_on(protocol)))]
        run = RunConfig(schedule="adversary", seed=seed)
        result = Experiment(protocol, values, run=run, faults=lawless).run()
        assert result.verdict == "decided", (seed, lawless, result.reason)
