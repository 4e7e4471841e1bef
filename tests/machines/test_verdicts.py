"""On three nodes, which share no clock, a protocol's own checks give the simulator's verdict."""

import pytest

from tests.laboratory.checks.cases import cases
from tests.machines import hosts

pytestmark = [pytest.mark.machines, pytest.mark.timeout(900), pytest.mark.usefixtures("able")]

PROGRAM = """
import ray
from tests.laboratory.checks.cases import cases, compare_engines
from tests.machines.hosts import tell

ray.init("auto", log_to_driver=False)
for case in cases():
    live = compare_engines(case, seed=3, machines=3)
    tell([live.verdict, len(set(live.addresses.values()))])
"""


def test_both_engines_agree():
    with hosts.machines():
        assert hosts.run("-c", PROGRAM) == [[case.verdict, 3] for case in cases()]
