"""Serializes the arguments of a call for the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rayrdma.actors.replicated.code.reference_check import check_no_transient_refs
from rayrdma.replication.blobs.blob import NewBlob
from rayrdma.replication.serde.calls import NO_ARGUMENTS, pack
from rayrdma.replication.serde.values import PICKLE_PREFIXES
from rayrdma.replication.state_machine.context import forbid_call_in_method


def pack_checked_arguments(
    args: Sequence[Any], kwargs: Mapping[str, Any], stored: bool = False, new_blob: NewBlob | None = None
) -> bytes:
    """Check the arguments of a call and return them serialized.

    Args:
        stored: whether the actor has a storage path, so that the arguments must outlive the Ray cluster.
    Raises:
        UsageError: an argument cannot be pickled or contains a reference that Ray may invalidate, such as an ObjectRef,
            or the caller is inside a replicated method.
    """
    forbid_call_in_method()
    if not (args or kwargs):
        return NO_ARGUMENTS
    data = pack(args, dict(kwargs), new_blob)
    if data[:1] in PICKLE_PREFIXES:  # otherwise all arguments are scalars
        check_no_transient_refs(
            (args, kwargs), data, "an argument", stored, ", or pass the ObjectRef as a top-level argument"
        )
    return data
