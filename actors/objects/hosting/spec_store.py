"""Keeps the spec of an actor for as long as the actor lives, because Ray restarts the manager with it.

Ray puts a large argument into its object store, where it is lost when the job that passed it ends. A large spec
therefore goes into Ray's key-value store, in chunks, and takes its size in the memory of the head.
"""

from __future__ import annotations

import itertools
import pickle
from typing import NamedTuple

import cloudpickle
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.spec.actor_spec import ObjectSpec
from rayrdma.actors.ray_support.nodes import NAMESPACE

MAX_INLINE_BYTES = 90_000
"""Ray keeps arguments up to about this size with the actor itself."""
CHUNK_BYTES = 1 << 23
"""The size of one value. The head serves no other request while it handles one."""


class SpecKey(NamedTuple):
    """Where a large spec is in the key-value store."""

    birth: str
    chunks: int


def hand_in(spec: ObjectSpec) -> ObjectSpec | SpecKey:
    """Return what to pass to a manager: the spec itself, or its key after storing it."""
    if len(data := cloudpickle.dumps(spec)) < MAX_INLINE_BYTES:
        return spec
    starts = range(0, len(data), CHUNK_BYTES)
    for index, start in enumerate(starts):
        _internal_kv_put(_key(spec.birth, index), data[start : start + CHUNK_BYTES], namespace=NAMESPACE)
    return SpecKey(spec.birth, len(starts))


def take_out(given: ObjectSpec | SpecKey) -> ObjectSpec:
    """Return the spec that was passed to `hand_in`. Raises ObjectStopped if it has been dropped."""
    if isinstance(given, ObjectSpec):
        return given
    data = bytearray()
    for index in range(given.chunks):
        if (chunk := _internal_kv_get(_key(given.birth, index), namespace=NAMESPACE)) is None:
            raise ObjectStopped
        data += chunk
    return pickle.loads(data)  # type: ignore[no-any-return]


def drop(spec: ObjectSpec) -> None:
    """Delete the spec of an actor that has ended, or was not created."""
    for index in itertools.count():
        if not _internal_kv_del(_key(spec.birth, index), namespace=NAMESPACE):
            return


def _key(birth: str, index: int) -> str:
    return f"{birth} {index}"
