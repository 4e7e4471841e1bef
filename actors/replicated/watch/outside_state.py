"""Compares values outside the instance before and after a call, and undoes what it has changed (rule E8).

No snapshot has those values, so a replica that starts from one would lose the change.
"""

from __future__ import annotations

import re
from array import array
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from functools import partial
from gc import get_referents
from io import BytesIO, StringIO
from itertools import count
from random import Random
from types import (
    BuiltinFunctionType,
    CellType,
    FunctionType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, NamedTuple

from rayrdma.actors.replicated.watch.known import Known, Origin, builtin_name
from rayrdma.model.containers import Containers, items_of
from rayrdma.model.memos import slots_of

MISSING = object()
ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))
MAX_COMPARED_ITEMS = 256
"""How much of a value is compared, unless the function plainly changes it. Larger containers only show their length."""
_BYTES_PER_ITEM = 256
_CONTAINERS = dict, list, set, deque
_BOUND_METHODS = MethodType, BuiltinFunctionType, MethodWrapperType
_HOLDER_PACKAGES = "argparse", "collections", "configparser", "csv", "sortedcontainers"
"""Their objects only hold the user's values, and so have no caches."""
_CACHE_NAME = re.compile(r"cache|memo(?!r)", re.IGNORECASE)


def is_cache(name: str) -> bool:
    """Return whether a name says that losing the value is harmless."""
    return _CACHE_NAME.search(name) is not None


def is_unknown_builtin(function: BuiltinFunctionType, known: Known) -> bool:
    """Return whether a compiled function is not known to repeat."""
    return not known.has_compiled(builtin_name(function))


class Place(NamedTuple):
    """A variable: an item of a namespace, the content of a cell, or an attribute.

    Attributes:
        label: what to call it in an error.
        origin: whose variable it is.
    """

    owner: Any
    name: str
    label: str
    origin: Origin

    def read(self) -> Any:
        """Return the value, or `MISSING`. This runs none of the user's code."""
        owner = self.owner
        if type(owner) is dict:
            return owner.get(self.name, MISSING)
        if isinstance(owner, type | FunctionType):
            return vars(owner).get(self.name, MISSING)
        try:
            return owner.cell_contents if type(owner) is CellType else object.__getattribute__(owner, self.name)
        except (AttributeError, ValueError):
            return MISSING

    def write(self, value: Any) -> None:
        """Set the value, or delete it if that is `MISSING`."""
        owner, name = self.owner, "cell_contents" if type(self.owner) is CellType else self.name
        kind: Any = type if isinstance(owner, type) else object
        if type(owner) is dict:
            owner.pop(name) if value is MISSING else owner.update({name: value})
        else:
            kind.__delattr__(owner, name) if value is MISSING else kind.__setattr__(owner, name, value)

    def has_changed(self, before: Any) -> bool:
        """Return whether the variable has another value. Setting up a client or a model on first use is no change."""
        now = self.read()
        if now is before or (type(now) in ATOMS and type(now) is type(before) and now == before):
            return False
        return not (before is None or before is MISSING) or type(now) in ATOMS or isinstance(now, (*_CONTAINERS, tuple))


class _Summary(NamedTuple):
    """A part that is compared by a value that stands for it, such as a generator's state."""

    read: Callable[[], object]
    before: object


class _Parts:
    """Some parts of a value, with their contents when they were added."""

    def __init__(self) -> None:
        self.containers: list[Any] = []
        self.attributes: list[tuple[Place, Any]] = []
        self.summaries: list[_Summary] = []
        self.items = Containers([], [])

    def is_unchanged(self) -> bool:
        if self.containers and not self.items.is_unchanged():
            return False
        if self.attributes and not all(place.read() is before for place, before in self.attributes):
            return False
        return not self.summaries or all(read() == before for read, before in self.summaries)

    def has_changed(self, undoes: bool) -> bool:
        changed = [(place, before) for place, before in self.attributes if place.has_changed(before)]
        for place, before in changed if undoes else ():
            place.write(before)
        has_other_items = self.items.undo() is not None if undoes else not self.items.is_unchanged()
        return bool(changed) or has_other_items or any(read() != before for read, before in self.summaries)


class Contents:
    """A record of what a value holds.

    Attributes:
        unseen: the name of something unknown in it that code could use without an event for the hook; else empty.
        users, libraries: the parts that the user owns, and those inside a library's variables or objects.
    """

    def __init__(self, value: Any, origin: Origin, max_items: float, known: Known) -> None:
        self.value, self.unseen = value, ""
        self.users, self.libraries = _Parts(), _Parts()
        self._known, self._room = known, max_items
        pending, seen = [(value, origin)], {id(value)}
        for part, owner in pending:  # the loop appends to the list
            self.unseen = self.unseen or self._unseen_name(part)
            if not isinstance(part, (*_CONTAINERS, tuple)) and owner is Origin.USER and _has_attributes(part):
                owner = known.origin(type(part).__module__) if not _is_holder(type(part)) else owner
            for inner in self._add(part, self.users if owner is Origin.USER else self.libraries):
                if type(inner) not in ATOMS and id(inner) not in seen:
                    seen.add(id(inner))
                    pending.append((inner, owner))
        for parts in self.users, self.libraries:
            parts.items = Containers(["a container"] * len(parts.containers), parts.containers)

    def is_unchanged(self) -> bool:
        """Return whether all parts are as they were recorded."""
        return self.users.is_unchanged() and self.libraries.is_unchanged()

    def _unseen_name(self, part: Any) -> str:
        # A function that compiled code calls, such as the one in a partial, gets no event.
        if isinstance(part, BuiltinFunctionType):
            return builtin_name(part) if is_unknown_builtin(part, self._known) else ""
        return "" if isinstance(part, ModuleType) else self._known.unseen_name(part)

    def _add(self, part: Any, parts: _Parts) -> list[Any]:
        """Record one part, and return the values that it holds."""
        kind = type(part)
        if self._room < 0 or isinstance(part, type | ModuleType | FunctionType | Enum) or is_cache(kind.__name__):
            return []
        if isinstance(part, (*_CONTAINERS, tuple, frozenset)):
            if len(part) > self._room:
                parts.summaries.append(_Summary(part.__len__, len(part)))
                return []
            self._room -= len(part) + 1
            parts.containers += [part] * isinstance(part, _CONTAINERS)
            return items_of(part)
        if (read := _summarizer(part, self._room * _BYTES_PER_ITEM)) is not None:
            parts.summaries.append(_Summary(read, read()))
        elif isinstance(part, partial):
            return [part.func, *part.args, *part.keywords.values()]
        elif isinstance(part, _BOUND_METHODS):
            return [part.__self__]
        elif kind.__module__ == "_csv":  # it holds a file's method
            return get_referents(part)
        elif _is_holder(kind) or self._known.origin(kind.__module__) is not Origin.KNOWN:
            places = [Place(part, name, "", Origin.USER) for name in _attribute_names(part) if not is_cache(name)]
            self._room -= len(places) + 1
            parts.attributes += [(place, place.read()) for place in places]
            return [place.read() for place in places]
        return []


def _is_holder(kind: type) -> bool:
    return kind is SimpleNamespace or str(kind.__module__).partition(".")[0] in _HOLDER_PACKAGES


def _has_attributes(part: Any) -> bool:
    return _summarizer(part, 0) is None and not isinstance(part, (partial, frozenset, *_BOUND_METHODS))


def _attribute_names(part: Any) -> Iterator[str]:
    with suppress(AttributeError):
        yield from (name for name in object.__getattribute__(part, "__dict__") if not name.startswith("__"))
    # ``stats.calls += 1`` turns such a default into an attribute.
    defaults = (each for base in type(part).__mro__[:-1] for each in vars(base).items())
    yield from (name for name, value in defaults if type(value) in ATOMS and not name.startswith("__"))
    yield from (slot.__name__ for slot in slots_of(type(part)))


def _summarizer(part: Any, max_bytes: float) -> Callable[[], object] | None:
    """Return a function whose result changes with a counter, a generator or an array. Return None for other values."""
    kind = type(part)
    if kind is count:
        return part.__repr__  # type: ignore[no-any-return]
    if kind in (StringIO, BytesIO):
        return part.tell  # type: ignore[no-any-return]
    if kind is Random:
        return part.getstate  # type: ignore[no-any-return]
    if str(kind.__module__).startswith("numpy.random.") and hasattr(kind, "random"):
        bits = getattr(part, "bit_generator", None) or part._bit_generator
        return lambda: [bytes(each) if hasattr(each, "shape") else each for each in _leaves(bits.state)]
    if isinstance(part, bytearray | array) or hasattr(kind, "__array_interface__"):
        with suppress(ValueError, TypeError):  # not every array offers a view
            return (lambda: bytes(part)) if memoryview(part).nbytes <= max_bytes else bool
    if hasattr(kind, "__length_hint__"):
        return part.__length_hint__  # type: ignore[no-any-return]
    # Nothing shows how far any other iterator has come, so naming one counts as advancing it.
    return object if hasattr(kind, "__next__") and kind.__module__ in ("builtins", "itertools") else None


def _leaves(state: dict[str, Any]) -> Iterator[Any]:
    for value in state.values():
        yield from _leaves(value) if isinstance(value, dict) else [value]
