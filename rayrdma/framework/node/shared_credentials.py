"""Carries the credentials of storage URIs to the processes that open the bucket, through Ray's key-value store.

The *keyring* is this process's in-memory table of bucket credentials, unrelated to the operating system's keyring.
Importing this module makes the keyring fetch missing credentials from Ray's store.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.storage.bucket import take_credentials
from rayrdma.framework.storage.credentials import (
    Credentials,
    keyring,
    merge_credentials,
    split_credentials,
    storage_key,
)
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE, connection

_decode = msgspec.msgpack.Decoder(tuple[Credentials, ...]).decode
_shared: dict[str, tuple[tuple[str, str] | None, frozenset[Credentials]]] = per_process(dict)
"""The credentials that this process last published, by storage key, each with the connection to Ray that it used."""


def share_credentials(storage_path: str | Path | None) -> None:
    """Publish a storage URI's credentials, and any that this process knows for it, to the cluster's other processes."""
    if not isinstance(storage_path, str) or "://" not in storage_path:
        return
    storage_path = take_credentials(storage_path)
    if not (known := keyring.known(storage_path)) or not forks.has_ray():
        return
    key, sharing = storage_key(storage_path), (connection(), frozenset(known))
    if _shared.get(key) != sharing:
        published = _get(key)
        if new := [each for each in known if each not in published]:
            _internal_kv_put(
                f"credentials of {key}", msgspec.msgpack.encode(merge_credentials(new, published)), namespace=NAMESPACE
            )
        _shared[key] = sharing


def _get(key: str) -> tuple[Credentials, ...]:
    value = _internal_kv_get(f"credentials of {key}", namespace=NAMESPACE)
    return () if value is None else _decode(value)


def _fetch(key: str) -> tuple[Credentials, ...]:
    # Check the head node first, because a request to a dead one would block.
    return _get(key) if forks.has_ray() and head().is_reachable() else ()


keyring.fetch = _fetch


class _PublicPath(str):
    """A storage URI whose credentials were moved to the keyring.

    Pickling the URI, for example as a task's argument, publishes the credentials so that the receiver can open the
    bucket.
    """

    __slots__ = ()

    def __reduce__(self) -> Any:
        share_credentials(str(self))
        return str, (str(self),)


def hide_credentials(storage_path: str | Path | None) -> str | Path | None:
    """Return the storage path without credentials, so that it is safe to pickle into an actor's snapshot.

    The credentials move to this process's keyring.
    """
    if isinstance(storage_path, str) and split_credentials(storage_path)[0] != storage_path and "://" in storage_path:
        return _PublicPath(take_credentials(storage_path))
    return storage_path
