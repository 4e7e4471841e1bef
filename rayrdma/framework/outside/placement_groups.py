"""Placement groups inside a method."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import ray
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from rayrdma.framework.outside.calls import PUT_LATER
from rayrdma.framework.outside.context import begin_effect, outside_method, writing_machine
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head_requests import ask_head
from rayrdma.system.ray_support.nodes import connection

_known_groups: set[tuple[object, str]] = per_process(set)
"""The groups that Ray has confirmed, as connection and id. If one is removed later, Ray itself fails its tasks."""


def create(*args: Any, **options: Any) -> Any:
    """Implement ``ray.util.placement_group``."""
    machine = writing_machine()
    if "detached" not in (options.get("lifetime"), *args):
        raise UsageError('a placement group would end with this leader; pass lifetime="detached", and remove it later')
    begin_effect(machine, "creates a placement group")
    return outside_method(ray.util.placement_group, *args, **options)


def ready(group: Any) -> Any:
    """Implement ``PlacementGroup.ready`` by a task that runs in the group."""
    return PUT_LATER.options(scheduling_strategy=PlacementGroupSchedulingStrategy(group)).remote(group)


def check_group_exists(options: Mapping[str, Any], error_type: type[Exception]) -> None:
    """Raise if the options of a task or an actor name a group of another cluster, for which Ray would wait for ever."""
    group: Any = getattr(options.get("scheduling_strategy"), "placement_group", options.get("placement_group"))
    if group is None or isinstance(group, str) or group.is_empty:
        return
    key = connection(), group.id.hex()
    if key not in _known_groups and not ask_head(key, partial(ray.util.placement_group_table, group)):
        raise error_type("its placement group has ended with its cluster; create another, and replace the old one")
    _known_groups.add(key)
