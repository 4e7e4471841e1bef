"""Keeps the answers of references apart from a pickle, as its *inputs*, if they are large or have yet to arrive."""

from __future__ import annotations

import pickle
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from rayrdma.framework.core.serde.array_arguments import RESULT_REDUCERS
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.pickling import Reduced
from rayrdma.framework.core.serde.references import INPUTS, RECEIVER, SET_ASIDE, noting_pending
from rayrdma.framework.core.serde.values import MSGPACK_TYPES, dump, load, load_received
from rayrdma.model.errors import UsageError
from rayrdma.transports.blobs.blob import NewBlob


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


def load_for_ray(arguments: bytes, inputs: Mapping[str, Any]) -> Any:
    """Load the arguments of a task, a plain actor or a step. An input may also be the ObjectRefs of its call."""
    token = INPUTS.set(inputs)
    try:
        return load_received(arguments)
    finally:
        INPUTS.reset(token)


def pack_with_inputs(args: Sequence[Any], kwargs: dict[str, Any], min_bytes: int) -> tuple[bytes, dict[str, bytes]]:
    """Return packed arguments and their inputs: an empty one for each pending call, and the answers of ``min_bytes``.

    Those answers are not copied, so any number of calls can share one.
    """
    names: dict[bytes, str] = {}

    def set_aside(answer: bytes) -> Any:
        if len(answer) < min_bytes:
            return answer
        return Reduced(load_input, names.setdefault(answer, f"settled {len(names)}"))

    token = SET_ASIDE.set(set_aside)
    try:
        data, pending = noting_pending(pack, args, kwargs)
    finally:
        SET_ASIDE.reset(token)
    return data, dict.fromkeys(sorted(pending), b"") | {name: answer for answer, name in names.items()}


def load_input(name: str) -> Any:
    """Return an answer that `pack_with_inputs` has set aside. Stored pickles name this function."""
    return INPUTS.get()[name]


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
