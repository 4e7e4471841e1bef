"""The arms as fixtures. Each is set up once, and gives every test a new instance."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from .arms import EVERY, Arm, SimulatedArm
from .party import MEMORIES


@pytest.fixture(scope="package")
def open_arm(request: pytest.FixtureRequest) -> Iterator[Callable[[str], Arm]]:
    """An arm by its name."""
    arms: dict[str, Arm] = {}
    with ExitStack() as stack:

        def open_it(name: str) -> Arm:
            if name == SimulatedArm.name:
                return SimulatedArm()
            if name not in arms:
                arms[name] = _open(name, request, stack)
                stack.callback(arms[name].close)
            return arms[name]

        yield open_it


def _open(name: str, request: pytest.FixtureRequest, stack: ExitStack) -> Arm:
    if name == "shm":
        from .shm_arm import ShmArm  # compiled kernels, and Ray, are loaded only for the tests that need them

        return ShmArm()
    if name == "tcp":
        from .tcp_arm import TcpArm

        return TcpArm()
    if name.startswith("verbs"):
        from .verbs_arm import FlagsArm, VerbsArm

        return VerbsArm() if name == VerbsArm.name else FlagsArm()
    from rayrdma.system.ray_support.cluster import ray_session
    from rayrdma.system.ray_support.nodes import first_nodes, this_node_id

    from .ray_arm import RayArm

    if not os.environ.get("PARITY_ACROSS_NODES"):
        request.getfixturevalue("shared_ray")
        return RayArm([this_node_id()])
    # The parties share the ledger with the test, so they stay on its node. The memories are on the others.
    stack.enter_context(ray_session())
    return RayArm(first_nodes(1 + MEMORIES)[1:])


@pytest.fixture(params=EVERY)
def arm(request: pytest.FixtureRequest, open_arm: Callable[[str], Arm]) -> Iterator[Arm]:
    """Two memories and up to four processes, in a new instance."""
    arm = open_arm(request.param)
    arm.refresh()
    yield arm
    arm.abandon()
