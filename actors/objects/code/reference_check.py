"""What no object can keep: Ray forgets what an ObjectRef stands for, and ends an actor, when their owner has ended."""

from __future__ import annotations

import time
from io import BytesIO
from typing import Any

import cloudpickle
import ray
from ray.actor import ActorHandle

from rayrdma.actors.ray_support.ray_private import actor_entry
from rayrdma.model.errors import UsageError

REGISTERED, TICK = 30.0, 0.005
"""Seconds within which Ray's control store knows of a new actor, and between two looks there."""


def expect_lasting(value: Any, data: bytes, where: str, stored: bool = False) -> None:
    """See that a value can be kept.

    Args:
        data: the value, pickled.
        where: it is, for the error.
        stored: whether it has to outlive this Ray, which no actor does.
    Raises:
        UsageError: there is an ObjectRef in it, or the handle of an actor that is not detached.
    """
    # Few have these names in them, and to look for them takes little time.
    if data.find(b"ObjectRef") >= 0 or data.find(b"ActorHandle") >= 0:
        Search(where, stored).dump(value)


def is_detached(actor: ActorHandle) -> bool:
    """Whether an actor outlives its owner. Ray gives a handle first, and tells its control store afterwards."""
    until = time.monotonic() + REGISTERED
    while not (known := actor_entry(actor)) and time.monotonic() < until:
        time.sleep(TICK)
    return bool(known.get("IsDetached"))


class Search(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles a value once more, to see each part of it."""

    def __init__(self, where: str, stored: bool) -> None:
        super().__init__(BytesIO())
        self._where, self._stored = where, stored

    def reducer_override(self, part: Any) -> Any:
        """Look at a part that is not plain."""
        if isinstance(part, ray.ObjectRef):
            raise UsageError(
                f"an ObjectRef within {self._where} can not be kept, for Ray may forget its object; give what it "
                "stands for" + (", or the ObjectRef as an argument of its own" if self._where == "an argument" else "")
            )
        if isinstance(part, ActorHandle) and self._stored:
            raise UsageError(
                f"{self._where} has the handle of an actor, which ends with this Ray while a stored object does not; "
                "give the actor's name"
            )
        if isinstance(part, ActorHandle) and not is_detached(part):
            raise UsageError(
                f"{self._where} has the handle of an actor that is not detached, which Ray ends with its owner; "
                'make the actor with lifetime="detached"'
            )
        return super().reducer_override(part)
