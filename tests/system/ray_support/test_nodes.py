"""What is said where a machine is lost after it was chosen."""

from __future__ import annotations

import pytest
import ray
from ray.exceptions import ActorUnschedulableError

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.nodes import explain_lost_nodes


def test_the_machine_that_was_lost_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [{"NodeID": str(n), "NodeManagerAddress": f"10.0.0.{n}", "Alive": n == 1} for n in (1, 2, 3)]
    monkeypatch.setattr(ray, "nodes", lambda: nodes)
    with pytest.raises(EnvironmentProblem) as lost, explain_lost_nodes(["1", "3"], "the run began"):
        raise ActorUnschedulableError("its node is gone")
    assert str(lost.value) == "node 10.0.0.3 was lost while the run began; try again"
    with pytest.raises(ActorUnschedulableError), explain_lost_nodes(["1"], "the run began"):
        raise ActorUnschedulableError("for another reason")
