"""Adds the answers of pending references to a value that was pickled before they had arrived."""

from __future__ import annotations

import pickle
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.replication.blobs.blob import NewBlob
from rayrdma.replication.serde.array_arguments import RESULT_REDUCERS
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.serde.pickling import Reduced
from rayrdma.replication.serde.references import INPUTS, RECEIVER, noting_pending
from rayrdma.replication.serde.values import MSGPACK_TYPES, dump, load, load_received


class FailedInput(Exception):
    """A top-level argument is the reference of a call that has failed. As in Ray, its error becomes the result."""


def with_inputs(data: bytes, inputs: Mapping[str, bytes]) -> bytes:
    """Return a pickle of the same value, in which the references with these names are settled. It runs no user code."""
    return pickle.dumps(Reduced(load_durable_inputs, data, dict(inputs)), pickle.HIGHEST_PROTOCOL) if inputs else data


def load_durable_inputs(data: bytes, inputs: Mapping[str, Any]) -> Any:
    """Load a value whose pending references take their answers from ``inputs``. Stored pickles name this function."""
    token = INPUTS.set(inputs)
    try:
        receiver = RECEIVER.get(...)
        return load(data) if receiver is ... else load_received(data, receiver)
    finally:
        INPUTS.reset(token)


def pack_settled(args: Sequence[Any], kwargs: dict[str, Any], what: str) -> bytes:
    """Pack the arguments of ``what``, which cannot wait for an answer. Raise UsageError if they would have to."""
    data, pending = noting_pending(pack, args, kwargs)
    if pending:
        raise UsageError(f"{what} cannot take the reference of an unfinished call; pass it to .remote() instead")
    return data


def dump_result(value: Any, new_blob: NewBlob | None) -> tuple[bytes, Collection[str]]:
    """Return a method's packed result, and the names of the references whose answers it lacks."""
    if type(value) in MSGPACK_TYPES:
        return dump(value, "the result", False, None, new_blob), ()
    return noting_pending(dump, value, "the result", False, RESULT_REDUCERS, new_blob)
