"""A quick proof that two processes of one release and hash seed hold equal states.

A fingerprint is the hash of a pickle that is written without a memo. For built-in containers that is many times as fast
as a copy or a `digest`. Unlike a digest, it proves only equality: equal states can have different fingerprints, for
example because of the order in a nested set, and a state with cycles has none. Fingerprints are never stored.
"""

from __future__ import annotations

import marshal
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import repeat
from types import CodeType, FunctionType
from typing import Any

from rayrdma.replication.serde.digest import MARSHAL_TYPES, MARSHAL_VERSION, cached_property_names, decompose_part
from rayrdma.replication.serde.pickling import Pickler, is_importable
from rayrdma.replication.serde.state import pickle_in_one_pass


class _MemolessPickler(Pickler):
    """Writes a shared part each time that it occurs, because which strings are shared differs between processes."""

    def __init__(self, instance: Any, file: Any, protocol: int) -> None:
        super().__init__(file, protocol)
        self.fast, self._instance, self.omitted_class = True, instance, type(instance)
        self._classes: dict[int, tuple[int, type]] = {}

    def reducer_override(self, part: Any) -> Any:
        if part is len:  # the placeholder below; the pickle is never loaded
            return NotImplemented
        if isinstance(part, type):
            # The pickler adds nothing to its memo, but still reads it. So each instance only has its class's number.
            self._classes[id(part)] = len(self._classes), part
            self.memo = self._classes
            return len, (part.__module__, part.__name__)
        if part is self._instance:
            return len, ()
        if type(part) is FunctionType and not is_importable(part):
            cells = [cell.cell_contents for cell in part.__closure__ or ()]
            definition = part.__module__, part.__qualname__, part.__code__
            return len, (definition, cells, part.__defaults__, part.__kwdefaults__, vars(part))
        if type(part) is CodeType:
            return len, (part.co_code, part.co_consts, part.co_names)
        return Pickler.reducer_override(self, part)


def fingerprint(instance: Any, max_bytes: int) -> bytes:
    """Return the fingerprint of an actor's instance, or empty bytes if that takes a pickle of ``max_bytes`` or more."""
    cls: type = type(instance)
    with suppress(Exception):
        attributes = [*map(_without_order, decompose_part(instance, cached_property_names(cls))[1])]
        hashed = sha256()
        for piece in pickle_in_one_pass(attributes, partial(_MemolessPickler, instance), max_bytes):
            hashed.update(piece)
        return hashed.digest()
    return b""


def _without_order(attribute: Any) -> Any:
    """Replace a set of scalars by a hash of its elements, because a copy may hold them in another order."""
    if type(attribute) is set and MARSHAL_TYPES.issuperset(map(type, attribute)):
        return {sum(map(hash, map(marshal.dumps, attribute, repeat(MARSHAL_VERSION))))}
    return attribute
