"""Declares the methods of the framework's own Ray actors, and fetches the results of Ray tasks."""

from __future__ import annotations

import inspect
from typing import Any

import ray
from ray.exceptions import RayTaskError

from rayrdma.system.ray_support.head import get

ray_method = inspect.unwrap(ray.method)
"""The original ``ray.method``. Under Ray Client, the wrapped decorator rejects some of the options that we use."""


def get_result(call: ray.ObjectRef, timeout: float | None = None) -> Any:
    """Wait for a task and return its result. Raise the task's own exception, without Ray's wrapper."""
    try:
        return get(call, timeout)
    except RayTaskError as error:
        raise error.cause from error
