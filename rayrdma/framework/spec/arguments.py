"""Serializes the arguments of a call for the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.outside import handles as handles  # registers the reducers of Ray's objects
from rayrdma.transports.blobs.blob import NewBlob


def pack_checked_arguments(args: Sequence[Any], kwargs: Mapping[str, Any], new_blob: NewBlob | None = None) -> bytes:
    """Return the arguments of a call, serialized. An ObjectRef among them becomes a durable reference.

    Raises:
        UsageError: an argument cannot be pickled, or the caller is inside a replicated method.
    """
    forbid_call_in_method()
    return pack(args, {**kwargs}, new_blob) if args or kwargs else NO_ARGUMENTS
