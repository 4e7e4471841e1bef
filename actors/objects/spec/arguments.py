"""Serializes the arguments of a call for the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rayrdma.actors.objects.code.reference_check import expect_lasting
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.state_machine.context import expect_outside

NOTHING = pack()
"""The serialized arguments of a call that has none."""


def packed(args: Sequence[Any], kwargs: Mapping[str, Any], stored: bool = False) -> bytes:
    """Check the arguments of a call and return them serialized.

    Args:
        stored: whether the actor has a storage path, so that the arguments must outlive the Ray cluster.
    Raises:
        UsageError: an argument cannot be pickled or contains a reference that Ray may invalidate, such as an ObjectRef,
            or the caller is inside a replicated method.
    """
    expect_outside()
    if not (args or kwargs):
        return NOTHING
    data = pack(args, dict(kwargs))
    expect_lasting((args, kwargs), data, "an argument", stored)
    return data
