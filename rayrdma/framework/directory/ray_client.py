"""Supports programs outside the cluster that connect through Ray Client, as in ``ray.init("ray://...")``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import ray
from ray.util.client import ray as client

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.system.ray_support.variables import with_variables

T = TypeVar("T")


def run_in_cluster(function: Callable[..., T], *args: Any) -> T:
    """Run a function on a cluster node and return its result: as a Ray task under Ray Client, otherwise directly."""
    forks.require_ray()
    if client.is_connected():
        return ray.get(ray.remote(num_cpus=0)(function).remote(*args))  # type: ignore[no-any-return]
    with with_variables():  # a task would have them, and they may be the credentials of a bucket
        return function(*args)
