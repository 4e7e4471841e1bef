"""The Petersen graph decides on three nodes beside four Byzantine processes, and its invariants are checked."""

import pytest

from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

PROGRAM = """
import ray
from rayrdma import *
from rayrdma.laboratory.checks.mm_robust_paxos import MM_ROBUST_PAXOS
from rayrdma.protocols import MMRobustPaxos
from tests.machines.hosts import tell

class Checked(MMRobustPaxos):
    checks = MM_ROBUST_PAXOS  # with declared checks, a run lasts until its processes are idle, as I5 needs

ray.init("auto", log_to_driver=False)
scaling = ScalingConfig(topology=make_topology("petersen"), machines=3)
for attacks in ["two-neighbourhoods"] * 4, ["silent", "outbids", "frames-origins", "forges-attestations"]:
    faults = [Byzantine(process, attack) for process, attack in zip((0, 3, 5, 9), attacks)]
    config = RunConfig("ray", timeout=120)
    result = Experiment(Checked, scaling=scaling, faults=faults, run=config).run()
    tell([result.verdict, len(result.decisions), len(set(result.addresses.values())), result.checks])
"""


def test_six_correct_processes_decide():
    with hosts.machines():
        runs = hosts.run("-c", PROGRAM)
    assert len(runs) == 2
    for *outcome, checks in runs:
        assert outcome == ["decided", 6, 3]
        assert {f"i{number}" for number in range(1, 10)} <= {name.split()[0] for name in checks}
