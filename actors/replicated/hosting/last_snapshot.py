"""Stores the latest calls of an actor that is about to be killed."""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.actors.replicated.caller.refs.ray_actors import gateways_of
from rayrdma.actors.replicated.common.ray_tasks import get_result
from rayrdma.actors.replicated.replica.checkpoints import SNAPSHOT_JOB
from rayrdma.actors.replicated.spec.status import Status
from rayrdma.model.errors import EnvironmentProblem


def store_snapshot(name: str, status: Callable[[], Status]) -> None:
    """Have an actor's leader store a snapshot. Raise EnvironmentProblem if that fails."""
    for call in [gateway.checkpoint.remote() for gateway in gateways_of(name).values()]:
        get_result(call)
    if any(failure.job == SNAPSHOT_JOB for failure in status().failures):
        raise EnvironmentProblem(
            f"{name!r} was not killed, because its latest calls cannot be stored; see status() for the cause"
        )
