"""Remembers the names of a cluster's actors, so that one that is not running is not replaced by an empty one unnoticed.

For a stored actor or pool, Ray's key-value store has its path until its data is deleted.

For actors without storage, it has a record for each name, and a marker for each log. A deliberate end deletes them. So
if a name is free although its record and its log's marker exist, the actor was lost by accident. The marker lets a pool
be stopped without a request for each of its actors.

These functions block the calling thread and take no locks.
"""

from __future__ import annotations

import msgspec
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.framework.spec.actor_spec import ActorSpec, Storage
from rayrdma.model.regions import ENCODE, Record
from rayrdma.system.ray_support.nodes import NAMESPACE


class NameRecord(Record, frozen=True):
    """The actor that has a name.

    Attributes:
        actor_id: the actor's id.
        log_name: the Ray name of the actor, or of its pool.
        instance_id: the instance id of that log.
    """

    actor_id: str
    log_name: str
    instance_id: str


def record_log(name: str, spec: ActorSpec) -> None:
    """Record that a stand-alone actor or a pool has started. An unnamed actor needs no record."""
    if spec.storage is not None:
        _internal_kv_put(_path_key(spec.storage.name), spec.storage.place.encode(), namespace=NAMESPACE)
    elif _is_recorded(spec):
        _internal_kv_put(_log_key(spec.birth), b"", namespace=NAMESPACE)
        if not spec.is_pool:
            record_name(name, NameRecord(spec.origin, name, spec.birth))


def record_name(name: str, record: NameRecord) -> None:
    """Record which actor has a full name."""
    _internal_kv_put(_name_key(name), ENCODE(record), namespace=NAMESPACE)


def record_meant_to_end(name: str) -> None:
    """Record that the creator of a full name has turned storage off, and has not merely forgotten the path."""
    _internal_kv_put(_intent_key(name), b"", namespace=NAMESPACE)


def is_meant_to_end(name: str) -> bool:
    """Return whether `record_meant_to_end` was called for the actor that has a full name."""
    return _internal_kv_get(_intent_key(name), namespace=NAMESPACE) is not None


def forget_log(name: str, spec: ActorSpec) -> None:
    """Record that a stand-alone actor, or a pool with all its actors, is being ended on purpose."""
    if _is_recorded(spec):
        _internal_kv_del(_log_key(spec.birth), namespace=NAMESPACE)
        forget_name(name, spec.origin)


def forget_name(name: str, actor_id: str) -> None:
    """Record that an actor is being ended on purpose. The record of a newer actor of its name stays."""
    if (record := _read(name)) is not None and record.actor_id == actor_id:
        _internal_kv_del(_name_key(name), namespace=NAMESPACE)
        _internal_kv_del(_intent_key(name), namespace=NAMESPACE)


def unended_actor(name: str) -> NameRecord | None:
    """Return the actor that last had a full name, unless it or its pool was ended on purpose."""
    if (record := _read(name)) is None or _internal_kv_get(_log_key(record.instance_id), namespace=NAMESPACE) is None:
        return None
    return record


def last_storage(name: str) -> Storage | None:
    """Return where this cluster last stored the stand-alone actor or the pool of a stored name, if it has."""
    place = _internal_kv_get(_path_key(name), namespace=NAMESPACE)
    return None if place is None else Storage(name, place.decode())


def forget_storage(name: str) -> None:
    """Record that the data of a stand-alone actor or a pool has been deleted."""
    _internal_kv_del(_path_key(name), namespace=NAMESPACE)


def _is_recorded(spec: ActorSpec) -> bool:
    return spec.storage is None and (spec.is_pool or spec.namespace is not None)


def _read(name: str) -> NameRecord | None:
    encoded = _internal_kv_get(_name_key(name), namespace=NAMESPACE)
    return None if encoded is None else msgspec.msgpack.decode(encoded, type=NameRecord)


def _name_key(name: str) -> bytes:
    return b"unstored name " + name.encode()


def _intent_key(name: str) -> bytes:
    return b"unstored on purpose " + name.encode()


def _path_key(name: str) -> bytes:
    return b"path of stored name " + name.encode()


def _log_key(instance_id: str) -> bytes:
    return b"unstored log " + instance_id.encode()
