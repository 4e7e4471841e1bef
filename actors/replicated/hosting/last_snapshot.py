"""Stores the latest calls of an actor that is about to be killed."""

from __future__ import annotations

import time

from rayrdma.actors.replicated.caller.refs.ray_actors import gateways_of
from rayrdma.actors.replicated.common.ray_tasks import get_result
from rayrdma.model.errors import EnvironmentProblem

ATTEMPTS, RETRY_DELAY_S = 10, 0.5
"""The actor may be between two leaders."""


def store_snapshot(name: str) -> None:
    """Have an actor's leader store a snapshot. Raise EnvironmentProblem unless one confirms that."""
    for _ in range(ATTEMPTS):
        calls = [gateway.checkpoint.remote() for gateway in gateways_of(name).values()]
        if any(map(get_result, calls)):
            return
        time.sleep(RETRY_DELAY_S)
    raise EnvironmentProblem(
        f"{name!r} was not killed, because its latest calls cannot be stored; see status() for the cause, and if a "
        "joined process leads, let it leave first"
    )
