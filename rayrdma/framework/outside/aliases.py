"""Keeps the identity of a reference that leaves a replicated actor, although Ray gives its value a new id.

Programs use references as keys, so one that has passed through an actor, in either direction, must equal its original.
"""

from __future__ import annotations

from typing import Any
from weakref import WeakValueDictionary

import ray

from rayrdma.process_state import per_process

forwarded: WeakValueDictionary[bytes, Any] = per_process(WeakValueDictionary)
"""The references that have been forwarded, by the id of their real ObjectRef."""


class AliasRef(ray.ObjectRef):  # type: ignore[misc]
    """An ObjectRef that Ray treats as ``real``, and that compares like the reference with the id ``identity``."""

    def __init__(self, real: ray.ObjectRef, identity: bytes) -> None:
        super().__init__(real.binary(), real.owner_address())
        self._real = real
        self._identity = identity
        self._hash = hash(ray.ObjectRef(identity))

    def hex(self) -> str:
        return self._identity.hex()

    def __repr__(self) -> str:
        return f"ObjectRef({self.hex()})"

    __str__ = __repr__

    def __eq__(self, other: Any) -> bool:
        return type(other) in (AliasRef, ray.ObjectRef) and self.hex() == other.hex()

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return self._hash

    def __reduce__(self) -> Any:
        return AliasRef, (self._real, self._identity)


def alias_of(real: ray.ObjectRef, identity: bytes) -> ray.ObjectRef:
    """Return an ObjectRef that has the value of ``real``, and equals the reference with this id."""
    return AliasRef(real, identity)
