"""The status of all objects of a Ray. A pool is asked once for all of its members."""

from __future__ import annotations

import contextlib

import ray

from rayrdma.actors.objects.directory.namespaces import names
from rayrdma.actors.objects.directory.pool_registry import find_member, some_names
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.persistence.pool_replay import PREFIX
from rayrdma.actors.objects.refs.actor_ref import find
from rayrdma.actors.objects.replica.status import ALL, Status
from rayrdma.actors.ray_support.head import get
from rayrdma.actors.ray_support.nodes import named
from rayrdma.model.errors import UsageError


def overview(name: str | None) -> list[Status]:
    """That of the object of a full name, or of all; after that of a pool come those of its members.

    Raises:
        UsageError: there is no such object.
    """
    there = names()
    if name is not None and name.startswith(PREFIX) and name not in there:  # as it is called in its storage
        name = next((each for each in there if each.startswith(f"{name}.")), name)
    if name is not None and name not in there:
        try:
            member = find_member(name, name, named(), wait=False)
        except ray.exceptions.GetTimeoutError:  # a pool that waits for its storage still reports its members
            if reported := [each for each in overview(None) if each.name == name]:
                return reported
            member = find_member(name, name, named())
        if member is not None:
            return [member.status()]
        raise UsageError(f"there is no object {name!r}; there are {some_names() if there else 'none at all'}")
    found = []
    for each in there if name is None else [name]:
        with contextlib.suppress(ValueError, ObjectStopped, ray.exceptions.ActorDiedError):  # it has just ended
            status: Status = get(find(each).gateways.present().status.remote(ALL))
            found += [status.without_members(), *status.members()]
    return found
