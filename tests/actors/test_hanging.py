"""Code that never returns: the others go on, and the run says where it is."""

from __future__ import annotations

import itertools

import pytest

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.checks.observation import Holdup
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.regions import Value
from rayrdma.protocols import ProtectedMemoryPaxos

pytestmark = pytest.mark.live


class Hanging(ProtectedMemoryPaxos):
    async def propose(self, value: Value) -> None:
        if self.process.id == 1:
            for _ in itertools.repeat(None):
                pass
        await super().propose(value)


@pytest.mark.slow
def test_a_process_whose_code_never_returns_is_named_with_the_line(on_ray: str) -> None:
    scenario = Scenario(Hanging, ("a", "b", "c"), 3, transport="shm", timeout=1.0)
    with Coordinator.start(scenario) as coordinator:
        observation = coordinator.run_round(1)
    assert {decided.process for decided in observation.decisions} == {0, 2}
    assert (observation.holdup, observation.undecided) == (Holdup.OWN_CODE, {})
    (wait,) = observation.late.values()
    assert wait.startswith("its own code to return (")
    assert "test_hanging.py, line " in wait
    assert ", in propose: " in wait
