"""Keeps the spec of an actor for as long as the actor lives, because Ray needs it to restart the actor's manager.

Ray puts a large argument into its object store, where it is lost when the job that passed it ends. A large spec
therefore goes into Ray's key-value store, in chunks, where it occupies memory on the head node. These functions block
the calling thread and take no locks.
"""

from __future__ import annotations

import itertools
import pickle
from typing import NamedTuple

import cloudpickle
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.system.ray_support.nodes import NAMESPACE

MAX_INLINE_BYTES = 90_000
"""The size up to which a spec is passed directly. Ray stores constructor arguments this small with the Ray actor."""
CHUNK_BYTES = 1 << 23
"""The size of one value in the key-value store. Ray's head serves no other request while it handles a value."""


class SpecKey(NamedTuple):
    """The location of a large spec in Ray's key-value store: the actor's instance id and the number of chunks."""

    instance_id: str
    chunks: int


def store_spec(spec: ActorSpec) -> ActorSpec | SpecKey:
    """Return the constructor argument for a manager: a small spec itself, or a large one's key after storing it."""
    if len(data := cloudpickle.dumps(spec)) < MAX_INLINE_BYTES:
        return spec
    starts = range(0, len(data), CHUNK_BYTES)
    for index, start in enumerate(starts):
        _internal_kv_put(_key(spec.birth, index), data[start : start + CHUNK_BYTES], namespace=NAMESPACE)
    return SpecKey(spec.birth, len(starts))


def load_spec(spec_or_key: ActorSpec | SpecKey) -> ActorSpec:
    """Return the spec behind a manager's constructor argument. Raise ActorStopped if the spec has been deleted."""
    if isinstance(spec_or_key, ActorSpec):
        return spec_or_key
    data = bytearray()
    for index in range(spec_or_key.chunks):
        if (chunk := _internal_kv_get(_key(spec_or_key.instance_id, index), namespace=NAMESPACE)) is None:
            raise ActorStopped
        data += chunk
    return pickle.loads(data)  # type: ignore[no-any-return]


def delete_spec(spec: ActorSpec) -> None:
    """Delete the stored chunks, if any, of the spec of an actor that has stopped or could not be created."""
    for index in itertools.count():
        if not _internal_kv_del(_key(spec.birth, index), namespace=NAMESPACE):
            return


def _key(instance_id: str, index: int) -> str:
    return f"{instance_id} {index}"
