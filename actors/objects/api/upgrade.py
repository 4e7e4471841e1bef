"""An upgrade is tried on a copy of the object, in a process apart, before it enters the log.

There a class may loop, end its process, or lack something that is installed on other machines only. Each actor that
holds the object tries it, and all have to make the same state of the same one.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

import ray

from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.serde.calls import unpack
from rayrdma.replication.serde.values import load
from rayrdma.version import VERSION


def expect_upgrade(gateways: Mapping[str, Any], state: bytes, version: bytes, timeout: float) -> None:
    """Raise what an upgrade would raise.

    Args:
        gateways: the actors that have to be able to do it, by their names.
        state: a snapshot of the object.
        version: as `UPGRADE` takes it.
        timeout: the most seconds that it may take.
    Raises:
        EnvironmentProblem: some actor can not do it, or not in that time.
        UsageError: they do not make the same of the state.
    """
    asked = {name: gateway.try_upgrade.remote(version, state, timeout) for name, gateway in gateways.items()}
    told = dict(zip(asked, ray.get(list(asked.values())), strict=True))
    if all(isinstance(said, bytes) for said in told.values()):
        unpack(next(iter(told.values())))
    for name, said in told.items():
        if not isinstance(said, int):
            why = said if isinstance(said, str) else load(said).text
            raise EnvironmentProblem(f"nothing was upgraded, for {name!r} can not do it: {why}")
    if len(set(told.values())) > 1:
        raise UsageError(
            "nothing was upgraded, for replicas make different states of one: __setstate__ or migrate has to depend on "
            "the old state alone, and not on the order of a set"
        )


def renew(gateways: Mapping[str, Any], timeout: float) -> None:
    """Have all these actors run the version of this package that this process has, while others go on with the object.

    Args:
        timeout: the most seconds that each may take.
    Raises:
        EnvironmentProblem: one does not.
    """
    for name, gateway in reversed(list(gateways.items())):  # that which leads comes last
        before, runs, installed = ray.get(gateway.versions.remote(), timeout=timeout)
        if runs != installed == VERSION:
            ray.kill(gateway, no_restart=False)
            present, until = before, time.monotonic() + timeout
            while present == before and time.monotonic() < until:
                present, runs, _ = ray.get(gateway.versions.remote(), timeout=timeout)
        if runs != VERSION:
            raise EnvironmentProblem(f"{name!r} goes on with rayrdma {runs}; install {VERSION} on its machine, too")
