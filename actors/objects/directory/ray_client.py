"""For programs outside of the cluster, which reach it by Ray Client, as in ``ray.init("ray://...")``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import ray
from ray.util.client import ray as client

from rayrdma.actors.objects.common.fork_hooks import forks

T = TypeVar("T")


def inside(function: Callable[..., T], *args: Any) -> T:
    """What a function returns that has to run on a machine of the cluster: there, if this is none."""
    forks.expect_ray()
    if client.is_connected():
        return ray.get(ray.remote(num_cpus=0)(function).remote(*args))  # type: ignore[no-any-return]
    return function(*args)
