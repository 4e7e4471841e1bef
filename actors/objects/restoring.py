"""A stored object outlives its processes, so its handles go on with it: after the loss of its machines, or of its Ray.

Sessions do not. A call that was under way at the loss raises an error, for nobody knows whether it was carried out.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import ray
from ray.exceptions import ActorDiedError, ActorUnschedulableError, RayActorError

from rayrdma.actors.head import head
from rayrdma.actors.objects.finding import find_or_restore, find_receiver, receiver_of
from rayrdma.actors.objects.forks import forks
from rayrdma.actors.objects.log_folder import MajorityLost, ObjectStopped
from rayrdma.actors.objects.member_info import pool_of
from rayrdma.actors.objects.names import SEPARATOR
from rayrdma.actors.objects.object_info import ObjectInfo
from rayrdma.actors.objects.storage_options import was_taken
from rayrdma.actors.objects.stored_object import read_description
from rayrdma.actors.objects.stored_pool import NAMED, listed
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.replication.epochs import Moved
from rayrdma.replication.pool import LIST, read_list
from rayrdma.transports.storage_places import places_in, without_keys

GONE = ActorDiedError, ActorUnschedulableError, MajorityLost
"""What a call raises whose object has no processes any more."""
PAUSE = 2.0
"""Seconds without a call after which a handle first looks whether its stored object is still there."""
ENDS, TICK = 30.0, 0.2
"""Seconds that the rest of an object has to end when most of it is lost, and between two looks at that."""


def can_restore(info: ObjectInfo) -> bool:
    """Whether an object is stored, and this process has a Ray. None is started for it."""
    return info.spec.storage is not None and ray.is_initialized() and not forks.ray_stayed


def restored(info: ObjectInfo, error: Exception) -> ObjectInfo:
    """The object with its new processes, which it gets from its storage if nobody else has asked for it yet.

    Args:
        error: that a call has raised. It is raised again if the object was stopped, or is not stored.
    Raises:
        Moved: another Ray has taken it from this one.
    """
    if not can_restore(info):
        raise error
    head().expect()
    if was_taken(info.spec.birth):
        raise Moved from None
    until = time.monotonic() + ENDS
    while time.monotonic() < until:
        with contextlib.suppress(RayActorError):  # its manager has just ended
            found = find_receiver(receiver_of(info), info.spec)
            if found is not None and found.spec.birth != info.spec.birth:
                return found
            if found is None or not isinstance(error, MajorityLost):
                break
        time.sleep(TICK)
    raise error


def unknown(info: ObjectInfo) -> ObjectStopped:
    """The error of a call that was under way when its object was lost."""
    error = ObjectStopped()
    error.error_msg = (
        f"{info.name!r} was lost during this call, and is back from its storage; look whether the call was carried out"
    )
    return error


def resume(storage_path: str, take_over: bool = False) -> Iterator[tuple[bool, str]]:
    """Have all objects run that are stored in a folder or bucket. For each whether it does, and a line to say so."""
    for place in places_in(storage_path):
        name = without_keys(place).rpartition("/")[2]
        try:
            if (about := read_description(place)) is None:  # it was stopped
                continue
            name = about.name
            if about.settings is None:
                raise EnvironmentProblem(f"only who makes the {about.kind} again can go on with it")
            info = find_or_restore(name, None if SEPARATOR in name else "", storage_path, take_over)
            members = ""
            if info.spec.is_pool:
                members = f", with {listed(facts.name for facts in read_list(pool_of(info).ask(LIST, NAMED + 1)))}"
        except (RayrdmaError, RayActorError, ValueError) as error:
            yield False, f"{name!r} does not run: {error}"
        else:
            yield True, f"{name!r} runs{members}"
