"""What an object is made of has to outlive its maker, for Ray starts the manager again with it.

Ray puts long arguments into its object store, where they are lost with the process that has passed them. So these go to
Ray's key-value store instead.
"""

from __future__ import annotations

import pickle

import cloudpickle
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put

from rayrdma.actors.machines import NAMESPACE
from rayrdma.actors.objects.log_folder import ObjectStopped
from rayrdma.actors.objects.object_spec import ObjectSpec

SHORT, LONGEST = 90_000, 1 << 26
"""Bytes that Ray keeps with the actor itself, and the most that its control store is to be burdened with."""


def hand_in(spec: ObjectSpec) -> ObjectSpec | str:
    """What to give a manager: the spec, or its key."""
    if len(spec.first) > LONGEST or len(data := cloudpickle.dumps(spec)) < SHORT:
        return spec
    _internal_kv_put(spec.birth, data, namespace=NAMESPACE)
    return spec.birth


def take_out(given: ObjectSpec | str) -> ObjectSpec:
    """What `hand_in` was given."""
    if isinstance(given, ObjectSpec):
        return given
    if (data := _internal_kv_get(given, namespace=NAMESPACE)) is None:
        raise ObjectStopped
    return pickle.loads(data)  # type: ignore[no-any-return]


def drop(spec: ObjectSpec) -> None:
    """Keep nothing of an object that has ended, or was not made."""
    _internal_kv_del(spec.birth, namespace=NAMESPACE)
