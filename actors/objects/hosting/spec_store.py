"""Keeps the spec of an actor for as long as the actor lives, because Ray needs it to restart the actor's manager.

Ray puts a large argument into its object store, where it is lost when the job that passed it ends. A large spec
therefore goes into Ray's key-value store, in chunks, where it occupies memory on the head node. These functions block
the calling thread and take no locks.

A manager can also be started with a `PendingSpec`. It then imports the actor's class, and requests the spec.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pickle
import time
from typing import NamedTuple

import cloudpickle
import ray
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.actors.objects.code.bundle import read_code
from rayrdma.actors.objects.code.importer import BundleImporter, make_class_loader
from rayrdma.actors.objects.node.errors import ActorStopped
from rayrdma.actors.objects.spec.actor_spec import ActorSpec
from rayrdma.actors.process.omega import is_process_dead
from rayrdma.actors.ray_support.nodes import NAMESPACE, this_node_id
from rayrdma.model.regions import ENCODE

MAX_INLINE_BYTES = 90_000
"""The size up to which a spec is passed directly. Ray stores constructor arguments this small with the Ray actor."""
CHUNK_BYTES = 1 << 23
"""The size of one value in the key-value store. Ray's head serves no other request while it handles a value."""
PENDING_TIMEOUT_S, PENDING_POLL_S = 70.0, 0.01
"""How long a manager waits for a pending spec, unless it sees its creator die, and how often it checks."""
CODE, REQUESTED, PUBLISHED = "code", "requested", "published"
"""The keys of a pending spec: its class's code, the manager's request for it, and its number of chunks."""


class SpecKey(NamedTuple):
    """The location of a large spec in Ray's key-value store: the actor's instance id and the number of chunks."""

    birth: str
    chunks: int


class PendingSpec(NamedTuple):
    """Stands for the spec of this instance id, which its creator passes to `publish_spec` once it `is_requested`.

    Attributes:
        node, pid: identify the creator's process.
    """

    birth: str
    node: str
    pid: int


def store_spec(spec: ActorSpec) -> ActorSpec | SpecKey:
    """Return the constructor argument for a manager: a small spec itself, or a large one's key after storing it."""
    if len(data := cloudpickle.dumps(spec)) < MAX_INLINE_BYTES:
        return spec
    return _store_chunks(spec.birth, data)


def _store_chunks(instance_id: str, data: bytes) -> SpecKey:
    starts = range(0, len(data), CHUNK_BYTES)
    for index, start in enumerate(starts):
        _internal_kv_put(_key(instance_id, index), data[start : start + CHUNK_BYTES], namespace=NAMESPACE)
    return SpecKey(instance_id, len(starts))


def announce_spec(spec: ActorSpec) -> PendingSpec:
    """Return the constructor argument for a manager whose spec will follow, and store the class's code for it."""
    _internal_kv_put(_key(spec.birth, CODE), ENCODE(spec.code), namespace=NAMESPACE)
    return PendingSpec(spec.birth, this_node_id(), os.getpid())


def _preload_class(instance_id: str, modules: BundleImporter) -> None:
    """Import the class of a pending spec. That can take seconds, and callers wait once the spec has been requested."""
    if code := _internal_kv_get(_key(instance_id, CODE), namespace=NAMESPACE):
        _internal_kv_del(_key(instance_id, CODE), namespace=NAMESPACE)
        with contextlib.suppress(Exception):  # the start of the replica reports the error
            make_class_loader(modules, read_code(code))(b"")


def is_requested(instance_id: str) -> bool:
    """Return whether a manager is waiting for the spec with this instance id."""
    return _internal_kv_get(_key(instance_id, REQUESTED), namespace=NAMESPACE) is not None


def publish_spec(spec: ActorSpec) -> None:
    """Pass a spec to the manager that was started with its `PendingSpec`."""
    key = _store_chunks(spec.birth, cloudpickle.dumps(spec))
    _internal_kv_put(_key(spec.birth, PUBLISHED), str(key.chunks).encode(), namespace=NAMESPACE)


def _wait_until_published(pending: PendingSpec) -> SpecKey:
    instance_id, is_local, deadline = (
        pending.birth,
        pending.node == this_node_id(),
        time.monotonic() + PENDING_TIMEOUT_S,
    )
    _internal_kv_put(_key(instance_id, REQUESTED), b"yes", namespace=NAMESPACE)
    while (chunks := _internal_kv_get(_key(instance_id, PUBLISHED), namespace=NAMESPACE)) is None:
        if time.monotonic() > deadline or (is_local and is_process_dead(pending.pid)):
            _internal_kv_del(_key(instance_id, REQUESTED), namespace=NAMESPACE)
            # Die instead of raising. Other creators of this name retry after a death, but not after an error.
            ray.kill(ray.get_runtime_context().current_actor)
            time.sleep(PENDING_TIMEOUT_S)
            raise ActorStopped
        time.sleep(PENDING_POLL_S)
    return SpecKey(instance_id, int(chunks))


def load_spec(spec_or_key: ActorSpec | SpecKey | PendingSpec, modules: BundleImporter) -> ActorSpec:
    """Return the spec behind a manager's constructor argument. Raise ActorStopped if the spec has been deleted."""
    if isinstance(spec_or_key, ActorSpec):
        return spec_or_key
    if isinstance(spec_or_key, PendingSpec):
        _preload_class(spec_or_key.birth, modules)
        spec_or_key = _wait_until_published(spec_or_key)
    data = bytearray()
    for index in range(spec_or_key.chunks):
        if (chunk := _internal_kv_get(_key(spec_or_key.birth, index), namespace=NAMESPACE)) is None:
            raise ActorStopped
        data += chunk
    return pickle.loads(data)  # type: ignore[no-any-return]


def delete_spec(spec: ActorSpec) -> None:
    """Delete the stored chunks, if any, of the spec of an actor that has stopped or could not be created."""
    for marker in PUBLISHED, REQUESTED, CODE:
        _internal_kv_del(_key(spec.birth, marker), namespace=NAMESPACE)
    for index in itertools.count():
        if not _internal_kv_del(_key(spec.birth, index), namespace=NAMESPACE):
            return


def _key(instance_id: str, index: int | str) -> str:
    return f"{instance_id} {index}"
