"""Stores the latest calls of an actor that is about to be killed."""

from __future__ import annotations

import time
from collections.abc import Callable

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.common.ray_tasks import get_result
from rayrdma.framework.spec.status import Status
from rayrdma.model.errors import EnvironmentProblem

ATTEMPTS, RETRY_DELAY_S = 10, 0.5
"""The actor may be between two leaders."""


def store_snapshot(name: str, flush_seconds: float, fetch_status: Callable[[], Status]) -> None:
    """Have a hosted leader store a snapshot, or wait for a joined one. Raise EnvironmentProblem if that fails."""
    for _ in range(ATTEMPTS):
        calls = [gateway.checkpoint.remote() for gateway in gateways_of(name).values()]
        if any(map(get_result, calls)):
            return
        status = fetch_status()
        # Ray cannot reach a leader that has joined, so wait for its next regular write.
        if status.leader is None and status.joined:
            time.sleep(flush_seconds + RETRY_DELAY_S)
            if fetch_status().leader is None:
                return
        time.sleep(RETRY_DELAY_S)
    raise EnvironmentProblem(
        f"{name!r} was not killed, because its latest calls cannot be stored; see status() for the cause"
    )
