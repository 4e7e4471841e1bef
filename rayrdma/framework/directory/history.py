"""Implements ``stop(keep_history=True)``: protects an actor's stored history from the stop that follows."""

from __future__ import annotations

from contextlib import suppress

from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed, PooledRef
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.persistence.ownership import hold_epoch


def protect_history(ref: ActorRef) -> None:
    """Place a hold on the files of an actor, or of its pool. Do nothing if it has been stopped, or is not stored."""
    with suppress(*ACTOR_GONE_ERRORS, MoveFailed):
        if (storage := ref.gateways.spec.storage) is not None:
            run_in_cluster(hold_epoch, storage)
            # The stop follows an actor that has just left its pool.
            if isinstance(ref, PooledRef) and (moved := ref.follow()) is not ref:
                protect_history(moved)
