"""Keeps the ``env_vars`` of a decorated class out of its pickles, which become part of actors' code and state.

A pickle has only hashes. The values reach the cluster's other processes through Ray's key-value store, as the
credentials of a storage URI do.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ray.experimental.internal_kv import _internal_kv_get, _internal_kv_put

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.framework.spec.own_variables import hash_variables, recognize_variables
from rayrdma.process_state import per_process
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE, connection

_pickled_values: dict[bytes, str] = per_process(dict)
"""The values that this process has pickled, by hash. Loading a class replaces the original's globals with copies."""
_published: set[tuple[object, bytes]] = per_process(set)
"""The hashes whose values this process has published, each with the connection to Ray that it used."""


class HiddenVariables:
    """The secret variables of a class. Stored pickles name this class.

    Attributes:
        values: the variables; empty in an unpickled copy.
    """

    def __init__(self, class_name: str, values: dict[str, str], hashes: dict[str, bytes] | None = None) -> None:
        self._class_name = class_name
        self.values = values
        self._hashes = hashes  # hashing is slow, so an original waits until it is pickled

    def __reduce__(self) -> Any:
        if self._hashes is None:
            self._hashes = hash_variables(self.values, self._class_name)
            _pickled_values.update({self._hashes[name]: value for name, value in self.values.items()})
        for hashed in self._hashes.values():
            if hashed in _pickled_values and not in_replicated_method() and forks.has_ray():
                _publish(hashed)
        return HiddenVariables, (self._class_name, {}, self._hashes)

    def find_values(self, *sources: Mapping[str, str]) -> dict[str, str]:
        """Return the variables whose values this process, its cluster or one of the sources has."""
        if self.values or self._hashes is None:
            return self.values
        found = {}
        for name, hashed in self._hashes.items():
            if hashed in _pickled_values:
                found[name] = _pickled_values[hashed]
            elif forks.has_ray() and (value := _internal_kv_get(_key(hashed), namespace=NAMESPACE)) is not None:
                found[name] = value.decode()
        lacking = {name: hashed for name, hashed in self._hashes.items() if name not in found}
        return found | recognize_variables(lacking, *sources)


def _publish(hashed: bytes) -> None:
    # Check the head node first, because a request to a dead one would block.
    if (connection(), hashed) not in _published and head().is_reachable():
        _internal_kv_put(_key(hashed), _pickled_values[hashed].encode(), namespace=NAMESPACE)
        _published.add((connection(), hashed))


def _key(hashed: bytes) -> str:
    return f"variable {hashed.hex()}"
