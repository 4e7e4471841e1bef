"""Compares values outside the instance before and after a call, and undoes what it has changed (rule E8).

No snapshot has those values, so a replica that starts from one would lose the change. A change of a part that
only has a summary, such as an array, is refused but not undone.

These changes are not found:

* Those through a reference that has reached the instance in a way that `holdings` does not follow, such as a callback.
  Finding all of those would compare every table in every call. For that reason, ``self.row += 1`` is also taken for
  a counter, even if that is a row of a large array.
* Those inside a known library's containers, such as ``sys.path``, which code extends just before an import, and those
  that its functions make in its objects, unless `summaries` or `_HELD_ATTRIBUTES` covers them, or the function's name
  says that it stores. Nothing tells such a change from a cache. The same goes for an Enum's members.
* Those that compiled code makes in a large value, unless `uses` lists the function.
* Those in a tensor's gradient, or inside an object in a DataFrame's cell.
"""

from __future__ import annotations

import _thread
import math
import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Context
from enum import Enum
from functools import cached_property, lru_cache, partial
from gc import get_referents
from io import IOBase
from itertools import chain, islice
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

from rayrdma.framework.core.state_machine.headroom import with_headroom
from rayrdma.framework.core.state_machine.interruption import find_interruption
from rayrdma.framework.watch.known import OUTPUT_PACKAGES, Known, Origin, builtin_name
from rayrdma.framework.watch.summaries import containers_in, inherits, is_tensor, summarizer
from rayrdma.model.containers import Containers, items_of
from rayrdma.model.memos import slots_of

MISSING = object()
ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))
CACHED = type(lru_cache(int))
MAX_ALWAYS_COMPARED = 256
"""A value with more items than this is not compared just because it is passed on, but only if code may store."""
MAX_RESTORED_ITEMS = 20_000
"""A cache with more items than this cannot be restored, because recording it would pause the actor."""
_CONTAINERS = dict, list, set, deque
_ALL_CONTAINERS = *_CONTAINERS, tuple, frozenset
_PLAIN_CONTAINERS = frozenset(_ALL_CONTAINERS)
_BOUND_METHODS = MethodType, BuiltinFunctionType, MethodWrapperType
_TRANSPARENT = *_ALL_CONTAINERS, *_BOUND_METHODS, partial, FunctionType, CACHED
"""What these hold belongs to whoever holds them."""
_VALUE_MODULES = "datetime", "decimal", "fractions", "re", "uuid"
THREAD_LOCALS = (_thread._local,)
"""A simulation replaces a global that is this class, but not the instances that the user has."""
_HOLDER_PACKAGES = "argparse", "cachetools", "collections", "configparser", "csv", "sortedcontainers"
"""Their objects only hold the user's values, and so have no caches."""
_HELD_ATTRIBUTES = {
    "networkx.classes.graph": ("graph", "_node", "_adj", "_pred"),
    "torch.nn.modules.module": ("_parameters", "_buffers", "_modules"),
    "torch.optim.optimizer": ("param_groups", "state"),
}
"""Where other objects hold the user's values, by the module of their base class."""
_CACHE_NAME = re.compile(r"cache|memo(?![rs])", re.IGNORECASE)


def is_cache(name: str) -> bool:
    """Return whether a name says that losing the value is harmless."""
    return _CACHE_NAME.search(name) is not None


def is_plain_value(value: Any) -> bool:
    """Return whether a value is a number, a text, a date or a built-in container, and not a client or a model."""
    return type(value) in ATOMS or type(value) in _PLAIN_CONTAINERS or type(value).__module__ in _VALUE_MODULES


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

    def has_changed(self, before: Any, is_strict: bool = False) -> bool:
        """Return whether the variable has another value. Setting up a client or a model on first use is no change."""
        now = self.read()
        if now is before or (type(now) in ATOMS and type(now) is type(before) and now == before):
            return False
        is_replaced = is_strict or not (before is None or before is MISSING)
        return is_replaced or type(now) in ATOMS or isinstance(now, (*_CONTAINERS, tuple))


class Members:
    """Stands for all variables of a module or a class, which code that computes a name may reach."""

    def __init__(self, owner: dict[str, Any] | type) -> None:
        self.owner = owner


class _Summary(NamedTuple):
    """A part that is compared by a value that stands for it, such as a generator's state."""

    read: Callable[[], object]
    before: object


class _Namespace(NamedTuple):
    """The attributes of an object or a class, or the variables of a module.

    Attributes:
        owner: the owner of their `Place`.
        kind: the class that may have cached properties among them.
        is_compared: returns whether a change matters, given the name.
    """

    owner: Any
    kind: type
    before: dict[str, Any]
    is_compared: Callable[[object], bool]

    def places(self) -> Iterator[tuple[Place, Any]]:
        for name in self.before | dict(self.owner if type(self.owner) is dict else vars(self.owner)):
            is_mode = name == "training" and hasattr(self.kind, "eval")  # code calls ``eval()`` before each inference
            if self.is_compared(name) and not (is_mode or isinstance(getattr(self.kind, name, None), cached_property)):
                yield Place(self.owner, name, "", Origin.USER), self.before.get(name, MISSING)


class _Parts:
    """Some parts of a value, with their contents when they were added.

    Attributes:
        signs: the summaries that can change without a store, such as an iterator's position.
        checksums: the other summaries, which take time in proportion to their part.
    """

    def __init__(self) -> None:
        self.signs: list[_Summary] = []
        self.checksums: list[_Summary] = []
        self.attributes: list[tuple[Place, Any]] = []
        self.namespaces: list[_Namespace] = []
        self.new_containers: list[Any] = []
        self._containers: list[Containers] = []
        self._dicts: list[Containers] = []  # those of the namespaces, which are compared much faster this way
        self._recorded_namespaces = 0

    def record(self) -> None:
        """Record the items of the parts that have been added since the last call."""
        owners = [each.owner for each in self.namespaces[self._recorded_namespaces :]]
        dicts = [each if type(each) is dict else _ClassDict(each) for each in owners]
        for records, new in (self._containers, self.new_containers), (self._dicts, dicts):
            records += [Containers(["a container"] * len(new), new)] if new else []
        self.new_containers, self._recorded_namespaces = [], len(self.namespaces)

    @property
    def is_empty(self) -> bool:
        return not (self._containers or self.namespaces or self.attributes or self.signs or self.checksums)

    def has_same_signs(self) -> bool:
        return not self.signs or all(read() == before for read, before in self.signs)

    def has_same_checksums(self) -> bool:
        return not self.checksums or all(read() == before for read, before in self.checksums)

    def has_same_items(self) -> bool:
        for records in self._containers, self._dicts:
            for each in records:
                if not each.is_unchanged():
                    return False
        if self.attributes and not all(place.read() is before for place, before in self.attributes):
            return False
        return self.has_same_checksums()

    def attributes_named(self, name: str) -> list[Place]:
        """Return an attribute of each object, whether or not that has it yet."""
        places = [place for place, _ in self.attributes if place.name == name]
        return places + [Place(each.owner, name, "", Origin.USER) for each in self.namespaces]

    def has_changed(self, undoes: bool, is_strict: bool = False) -> bool:
        """Return whether a part has changed. Only if ``is_strict`` does setting up an attribute on first use count."""
        places = chain(self.attributes, *(each.places() for each in self.namespaces))
        changed = [(place, before) for place, before in places if place.has_changed(before, is_strict)]
        for place, before in changed if undoes else ():
            place.write(before)
        others = [each.undo() is not None if undoes else not each.is_unchanged() for each in self._containers]
        return bool(changed) or any(others) or any(read() != before for read, before in self.signs + self.checksums)


class Contents:
    """A record of all that a value holds, at any size.

    Args:
        is_compared: False if only `unseen` is needed, for which containers are not opened.
    Attributes:
        unseen: the name of something unknown in it that code could use without an event for the hook; else empty.
        users, libraries: the parts that the user owns, and those inside a library's variables or objects. In a
            record ``with_caches``, the latter also has all other parts whose changes cannot be undone.
        opaque, tensors: the parts whose `summaries.fingerprint` may show a change that nothing else does.
        has_iterator: whether the user's parts include an iterator whose position cannot be read.
        has_cache: whether a part is named like a cache. Those are recorded only ``with_caches``, to undo a trial.
        size: the number of items and attributes.
        depth: after how many lookups only immutable values remain; infinite unless all parts are plain containers.
    """

    def __init__(
        self, value: Any, origin: Origin, known: Known, is_compared: bool = True, with_caches: bool = False
    ) -> None:
        self._with_caches, self.has_cache, self._has_summary = with_caches, False, False
        self.value, self._origin, self._known, self._is_compared = value, origin, known, is_compared
        self._unseen_by_class: dict[type, str] = {}
        self.record()

    def record(self) -> None:
        """Record the value as it is now."""
        with_headroom(self._record)  # half a record would pass for a whole one

    def _record(self) -> None:
        self.unseen, self.has_iterator, self.size, self.depth = "", False, 0, 0.0
        self.users, self.libraries = _Parts(), _Parts()
        self.opaque: list[Any] = []
        self.tensors: list[Any] = []
        self._seen: dict[int, tuple[Any, int]] = {}  # by id, each part with its number of lookups
        self._misses = self._first_misses = self.value.cache_info().misses if type(self.value) is CACHED else 0
        self._add_all([self.value])

    def is_for(self, value: Any) -> bool:
        """Return whether this is a record of a value."""
        return self.value is value or (type(value) is type(self.value) is Members and self.value.owner is value.owner)

    def holds(self, value: Any) -> bool:
        """Return whether a value is one of the parts."""
        return id(value) in self._seen

    def add_results(self, returned: list[Any] | None = None) -> None:
        """Record the results that a cached function has got since, or is about to get."""
        if not self._is_compared:
            return
        _, misses, max_size, size = self.value.cache_info()
        if returned is not None:
            self._add_results(returned)
        elif not 0 <= misses - self._first_misses <= 2 * size + MAX_ALWAYS_COMPARED:  # it has dropped many results
            self.record()
        elif misses != self._misses:
            self._add_results(_cached_results(self.value, misses - self._misses if max_size is None else size))
            self._misses = misses

    def _add_results(self, results: list[Any]) -> None:
        if not ATOMS.issuperset(map(type, results)):
            with_headroom(self._add_all, results)

    def has_same_signs(self) -> bool:
        """Return whether nothing has changed that code without a store could change. This is quick at any size."""
        return self.users.has_same_signs() and self.libraries.has_same_signs()

    def has_same_items(self) -> bool:
        """Return whether all other parts are as they were recorded."""
        return self.users.has_same_items() and self.libraries.has_same_items()

    def is_unchanged(self) -> bool:
        """Return whether all parts are as they were recorded."""
        return self.has_same_signs() and self.has_same_items()

    @property
    def is_too_large(self) -> bool:
        """Whether this record of a cache was given up."""
        return self._with_caches and self.size > MAX_RESTORED_ITEMS

    def can_be_restored(self) -> bool:
        """Return whether undoing the changes of `users` would restore all of a record that was made ``with_caches``."""
        return not (self.is_too_large or self.opaque or self._has_summary) and self.libraries.is_empty

    def _add_all(self, values: list[Any]) -> None:
        seen, level, lookups = self._seen, [(values, self._origin)], 0
        while level:
            lookups, outer, level = lookups + 1, level, []
            for held, owner in outer:
                for part in held:
                    if type(part) in ATOMS:
                        continue
                    if self._with_caches and self.is_too_large:
                        return
                    if id(part) not in seen:
                        seen[id(part)] = part, lookups
                        level.append(self._add(part, owner, lookups))
                    elif seen[id(part)][1] < lookups and isinstance(part, _ALL_CONTAINERS):
                        self.depth = math.inf  # a longer path leads to it too, perhaps a cycle
        self.users.record()
        self.libraries.record()

    def _add(self, part: Any, owner: Origin, lookups: int) -> tuple[list[Any], Origin]:
        """Record one part, and return the values that it holds, with their owner."""
        kind = type(part)
        if kind not in _PLAIN_CONTAINERS:
            self.unseen = self.unseen or self._unseen_name(part)
            if (kind.__module__ in _VALUE_MODULES and kind is not Context) or issubclass(kind, Enum):
                return [], owner
            if owner is Origin.USER and not _is_holder(kind) and not issubclass(kind, _TRANSPARENT):
                is_users = summarizer(part) or (_held_attributes(kind) and self._is_known(kind))
                owner = owner if is_users else self._known.origin(kind.__module__)
            # A subclass may run any code in a lookup.
            self.depth = self.depth if kind is defaultdict else math.inf
        parts = self.users if owner is Origin.USER else self.libraries
        if not issubclass(kind, _ALL_CONTAINERS):
            held = self._add_object(part, parts)
        elif self._is_compared and not (kind not in _PLAIN_CONTAINERS and self._skips(kind.__name__)):
            held = items_of(part)
            if issubclass(kind, _CONTAINERS):
                if self._with_caches and not self._is_known(kind):  # its ``__setitem__`` may convert, count or evict
                    parts = self.libraries
                parts.new_containers.append(part)
                self.depth = max(self.depth, lookups)
                # A lookup may add a key. Any other length shows cheaply that another thread has changed a table.
                if lookups == 1 or hasattr(kind, "__missing__"):
                    parts.signs.append(_Summary(part.__len__, len(part)))
        else:
            held = []
        self.size += len(held) + 1
        return held, owner

    def _skips(self, name: str) -> bool:
        """Return whether to leave out a part or an attribute, because of its name."""
        if not is_cache(name):
            return False
        self.has_cache = True
        return not self._with_caches

    def _compares(self, name: Any) -> bool:
        return _is_compared(name) or (_is_variable(name) and not self._skips(name))

    def _is_known(self, kind: type) -> bool:
        return self._known.origin(kind.__module__) is Origin.KNOWN

    def _unseen_name(self, part: Any) -> str:
        # A function that compiled code calls, such as the one in a partial, gets no event.
        kind = type(part)
        if kind is BuiltinFunctionType:
            return builtin_name(part) if is_unknown_builtin(part, self._known) else ""
        if issubclass(kind, ModuleType):
            return ""
        if callable(part) or issubclass(kind, IOBase) or kind.__name__ == "memmap":  # the verdict is per instance
            return self._known.unseen_name(part)
        if kind not in self._unseen_by_class:
            self._unseen_by_class[kind] = self._known.unseen_name(part)
        return self._unseen_by_class[kind]

    def _add_object(self, part: Any, parts: _Parts) -> list[Any]:
        kind, known = type(part), self._known
        if kind is CACHED:
            return _cached_results(part, part.cache_info().currsize) if part is self.value else []
        if issubclass(kind, type | ModuleType) or kind is known.actor_class or self._skips(kind.__name__):
            return []
        if str(kind.__module__).startswith("cachetools.") and self._skips("cache"):  # its decorators count their hits
            return []
        if kind.__name__ == "memmap":  # a write to a file is an effect, and no change of a variable
            return []
        if kind is FunctionType:
            module = part.__globals__.get("__name__")  # a library's decorator takes on the user's ``__module__``
            return self._add_function(part, parts) if known.origin(module) is Origin.USER else []
        if (found := summarizer(part)) is not None:
            read, cost = found
            if self._with_caches:  # a summary cannot undo anything
                self._has_summary = True
                return []
            self.tensors += [part] * is_tensor(kind)
            # A computed name may lead to any variable, so naming them all does not count as advancing an iterator.
            if read is not object or type(self.value) is not Members:
                if self._is_compared:
                    (parts.checksums if cost else parts.signs).append(_Summary(read, read()))
                self.has_iterator |= read is object and parts is self.users
                self.size += cost
            return containers_in(part) if cost and self._is_compared else []
        if issubclass(kind, partial):
            return [part.func, *part.args, *part.keywords.values()]
        if issubclass(kind, _BOUND_METHODS):
            return [part.__self__]
        if kind.__module__ == "_csv":  # it holds a file's method
            return get_referents(part)
        if kind is Members:
            return self._add_namespace(part.owner, object, parts)
        if _is_holder(kind) or not self._is_known(kind):
            if inherits(kind, "sortedcontainers.sortedlist") and part and not part._index:
                part._build_index()  # otherwise a lookup by position would
            slots = [Place(part, each.__name__, "", Origin.USER) for each in _slots_of(kind)]
            return self._add_places(slots, parts) + self._add_namespace(_dict_of(part), kind, parts)
        if names := _held_attributes(kind):
            return self._add_places([Place(part, name, "", Origin.USER) for name in names], parts)
        if str(kind.__module__).partition(".")[0] not in ("rayrdma", *OUTPUT_PACKAGES):
            self.opaque.append(part)
        return []

    def _add_function(self, function: FunctionType, parts: _Parts) -> list[Any]:
        """Record a function's closure and defaults. The hook sees only its code when it runs."""
        cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
        places = [Place(cell, name, "", Origin.USER) for name, cell in cells]
        defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
        return [*self._add_places(places, parts), *defaults]

    def _add_places(self, places: list[Place], parts: _Parts) -> list[Any]:
        attributes = [(place, place.read()) for place in places if self._compares(place.name)]
        parts.attributes += attributes
        return [value for _, value in attributes if value is not MISSING]

    def _add_namespace(self, owner: Any, kind: type, parts: _Parts) -> list[Any]:
        if owner is None:
            return []
        before = dict(owner if type(owner) is dict else vars(owner))
        parts.namespaces.append(_Namespace(owner, kind, before, _is_variable if self._with_caches else _is_compared))
        return [value for name, value in before.items() if self._compares(name)]


def record_cache(place: Place, known: Known) -> Contents | None:
    """Record a variable that is a cache or holds one. Return None if a change of it could not be undone."""
    try:
        contents = Contents(place.read(), Origin.USER, known, with_caches=True)
    except Exception as error:  # as from a lazy proxy, or a cache that another thread is changing
        if find_interruption(error):
            raise
        return None
    return contents if contents.can_be_restored() else None


class _ClassDict:
    """Shows the attributes of a class to `Containers`."""

    def __init__(self, owner: type) -> None:
        self._members = vars(owner)

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._members.values())


_slots_of: Callable[[type], list[Any]] = lru_cache(maxsize=1024)(slots_of)


def _is_variable(name: object) -> bool:
    return type(name) is str and not name.startswith("__")


@lru_cache(maxsize=4096)
def _is_compared(name: object) -> bool:
    return _is_variable(name) and not is_cache(str(name))


def _dict_of(part: Any) -> dict[str, Any] | None:
    # Only its own lookup finds the attributes that a ``threading.local`` has for this thread.
    lookup: Any = next((kind for kind in THREAD_LOCALS if isinstance(part, kind)), object).__getattribute__
    with suppress(AttributeError):
        return found if type(found := lookup(part, "__dict__")) is dict else None
    return None


def _cached_results(function: Any, count: int) -> list[Any]:
    """Return the latest results that a `functools.lru_cache` holds. Only the garbage collector has a view of them."""
    held = get_referents(function)
    position = next(index for index, each in enumerate(held) if each is function.__wrapped__)
    cache = [each for each in held if type(each) is dict and each is not vars(function)][-1]
    if function.cache_info().maxsize is None:
        return [*islice(reversed(cache.values()), max(count, 0))]
    keys = {id(cache), *map(id, cache)}  # a bounded cache lists its keys and results before its function
    return [each for each in held[:position] if id(each) not in keys]


def _held_attributes(kind: type) -> list[str]:
    return [name for base in kind.__mro__ for name in _HELD_ATTRIBUTES.get(base.__module__, ())]


def _is_holder(kind: type) -> bool:
    package = str(kind.__module__).partition(".")[0]
    return kind in (SimpleNamespace, *THREAD_LOCALS, Members) or package in _HOLDER_PACKAGES
