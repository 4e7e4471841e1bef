"""Rejects values that a replicated actor cannot keep: ObjectRefs, and handles of Ray actors that it may outlive.

Ray frees the value of an ObjectRef, and kills an actor that is not detached, when the process that owns it exits.
"""

from __future__ import annotations

import time
from io import BytesIO
from typing import Any

import cloudpickle
import ray
from ray.actor import ActorHandle

from rayrdma.actors.ray_support.ray_private import actor_entry
from rayrdma.model.errors import UsageError

REGISTRATION_TIMEOUT_S, REGISTRATION_POLL_INTERVAL_S = 30.0, 0.005
"""How long to wait for Ray's control store to register a new actor, and the interval at which to poll it."""


def check_no_transient_refs(value: Any, data: bytes, where: str, stored: bool = False, hint: str = "") -> None:
    """Check that a value contains no Ray reference that could become invalid while the actor keeps it.

    Args:
        data: the pickled value.
        where: how the error message refers to the value, such as "an argument".
        stored: whether the value must outlive this Ray cluster, which rules out even handles of detached actors.
        hint: text to append to the error for an ObjectRef, which names another fix.
    Raises:
        UsageError: the value contains an ObjectRef, or an actor handle that may not stay valid.
    """
    # Searching the pickle for these class names is fast, and spares most values the slower traversal.
    if data.find(b"ObjectRef") >= 0 or data.find(b"ActorHandle") >= 0:
        ReferenceChecker(where, stored, hint).dump(value)


def is_detached(actor: ActorHandle) -> bool:
    """Return whether a Ray actor is detached, and so outlives its owner.

    Ray returns a handle before it registers the actor with its control store, so this waits for the registration.
    """
    deadline = time.monotonic() + REGISTRATION_TIMEOUT_S
    while not (entry := actor_entry(actor)) and time.monotonic() < deadline:
        time.sleep(REGISTRATION_POLL_INTERVAL_S)
    return bool(entry.get("IsDetached"))


class ReferenceChecker(cloudpickle.Pickler):  # type: ignore[misc]
    """A pickler that discards its output, and only serves to visit each part of a value and reject Ray references."""

    def __init__(self, where: str, stored: bool, hint: str) -> None:
        super().__init__(BytesIO())
        self._where, self._stored, self._hint = where, stored, hint

    def reducer_override(self, part: Any) -> Any:
        """Raise UsageError if a part is a forbidden Ray reference. pickle calls this for all but the built-in types."""
        if isinstance(part, ray.ObjectRef):
            raise UsageError(
                f"{self._where} contains an ObjectRef, whose value Ray may free; "
                f"use the value from ray.get(){self._hint}"
            )
        if isinstance(part, ActorHandle) and self._stored:
            raise UsageError(
                f"{self._where} contains the handle of a Ray actor, which would not survive a restart of the cluster; "
                "pass the actor's name instead"
            )
        if isinstance(part, ActorHandle) and not is_detached(part):
            raise UsageError(
                f"{self._where} contains the handle of a Ray actor that is not detached, and so dies with its owner; "
                'create that actor with lifetime="detached"'
            )
        return super().reducer_override(part)
