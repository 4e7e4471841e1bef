"""Placement groups inside a method."""

from __future__ import annotations

from typing import Any

import ray
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from rayrdma.actors.replicated.outside.calls import PUT_LATER
from rayrdma.actors.replicated.outside.context import begin_effect, outside_method, writing_machine
from rayrdma.model.errors import UsageError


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
