"""Carries the credentials of storage URIs to the processes that open the bucket, through Ray's key-value store.

Importing this module connects the process's keyring to that store.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import ray
from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import NAMESPACE, connection
from rayrdma.storage.bucket import take_credentials
from rayrdma.storage.credentials import Credentials, keyring, merge, split_credentials, storage_key

_decode = msgspec.msgpack.Decoder(tuple[Credentials, ...]).decode
_shared: dict[str, tuple[tuple[str, str] | None, frozenset[Credentials]]] = {}
"""What this process has last shared for each storage, and through which connection to Ray."""


def share_credentials(storage_path: str | Path | None) -> None:
    """Give the cluster's other processes the credentials of a URI, and those that this process has for it."""
    if not isinstance(storage_path, str) or "://" not in storage_path:
        return
    storage_path = take_credentials(storage_path)
    if not (known := keyring.known(storage_path)) or not _has_ray():
        return
    key, sharing = storage_key(storage_path), (connection(), frozenset(known))
    if _shared.get(key) != sharing:
        there = _get(key)
        if new := [each for each in known if each not in there]:
            _internal_kv_put(f"credentials of {key}", msgspec.msgpack.encode(merge(new, there)), namespace=NAMESPACE)
        _shared[key] = sharing


def _has_ray() -> bool:
    return ray.is_initialized() and not forks.ray_stayed


def _get(key: str) -> tuple[Credentials, ...]:
    value = _internal_kv_get(f"credentials of {key}", namespace=NAMESPACE)
    return () if value is None else _decode(value)


def _fetch(key: str) -> tuple[Credentials, ...]:
    return _get(key) if _has_ray() and head().answers() else ()  # a request to a dead head would block


keyring.fetch = _fetch


class _PublicPath(str):
    """A URI whose credentials are in the keyring. They are shared when it is pickled, as for a task's argument."""

    __slots__ = ()

    def __reduce__(self) -> Any:
        share_credentials(str(self))
        return str, (str(self),)


def hide_credentials(storage_path: str | Path | None) -> str | Path | None:
    """Return a storage path that is safe to keep in an object that may be pickled into a snapshot."""
    if isinstance(storage_path, str) and split_credentials(storage_path)[0] != storage_path and "://" in storage_path:
        return _PublicPath(take_credentials(storage_path))
    return storage_path
