"""An object on several machines says it at once if something between them keeps connections away."""

from __future__ import annotations

import pytest

from rayrdma.framework.node import port_check
from rayrdma.framework.node.segments import MachineShare
from rayrdma.model.errors import EnvironmentProblem
from tests.ports import free_port


def test_a_port_that_is_closed_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port_check, "this_node_id", lambda: "here")
    port = free_port()
    here = MachineShare("here", 0, (0, 2), (0, 8), "")
    there = MachineShare("there", 1, (1,), (8, 16), f"tcp://127.0.0.1:{port}|key|secret")
    port_check.check_ports_reachable((here,))
    with pytest.raises(EnvironmentProblem, match=rf"^port {port} of 127\.0\.0\.1 cannot be reached from this node"):
        port_check.check_ports_reachable((here, there))
