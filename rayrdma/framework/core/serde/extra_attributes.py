"""Keeps the attributes that a ``__reduce__`` omits, which pickle would drop silently.

An array or a data frame reduces itself to its content, and so loses the attributes that a subclass or the user has
added. A class that reduces itself to a call of its constructor loses whatever has changed since.

The parts that such a constructor builds may refer to each other. If one differs from the original's, a copy therefore
replaces them all, except globals and class attributes. That would be wrong for parts that are tied to their process,
such as a connection and its flags, so loading such a copy reports the attribute as lost.

Stored pickles refer to the two ``set_state_and_`` functions by name.
"""

from __future__ import annotations

import gc
import pickle
from collections.abc import Collection, Iterable
from contextlib import suppress
from enum import Enum
from functools import cache
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any

import cloudpickle

from rayrdma.framework.core.serde.definitions import names_used_by
from rayrdma.framework.core.serde.digest import decompose_part, digest, is_buffer
from rayrdma.framework.core.serde.pickling import CloudPickler
from rayrdma.framework.core.serde.plain_data import assigned_to_others, holds_plain_data, is_of_library
from rayrdma.framework.core.serde.refusals import LosesDetail, report_lost_part
from rayrdma.framework.core.serde.state_parts import LOCK_TYPES

_SCALAR_TYPES = type(None), bool, int, float, str, bytes
_UNCHANGING_TYPES = (*_SCALAR_TYPES, type, Enum, FunctionType, ModuleType)
_EXPECTED = "digests of the rebuilt attributes"
_ORIGINALS = "originals of the rebuilt attributes"
"""Two keys among the attributes in a stored pickle, which are no attributes themselves."""
_TRUSTED_PACKAGES = "rayrdma", "ray", "builtins", "pandas"
"""The packages whose own classes omit only what their copies recreate."""


def _reducing_class(kind: type) -> type:
    """Return the class whose ``__reduce__`` or ``__reduce_ex__`` applies to a class."""
    return next(base for base in kind.__mro__ if not {"__reduce__", "__reduce_ex__"}.isdisjoint(vars(base)))


@cache
def may_omit_attributes(kind: type) -> bool:
    """Return whether instances of a class have a ``__dict__``, and a ``__reduce__`` that may ignore it."""
    if issubclass(kind, type | Enum | BaseException | ModuleType) or kind in cloudpickle.CloudPickler.dispatch_table:
        return False
    has_dict = any("__dict__" in vars(base) for base in kind.__mro__)
    is_trusted = str(kind.__module__).partition(".")[0] in _TRUSTED_PACKAGES
    return has_dict and not is_trusted and _reducing_class(kind) is not object


def reduce_with_omitted(part: Any, links: dict[int, dict[str, Any]], is_array: bool = False) -> Any:
    """Reduce an instance of a class for which `may_omit_attributes` is true, with the attributes that it omits.

    Args:
        links: what the constructors in this pickle so far will assign to their arguments, by each argument's id. An
            example is the link from a tree's branch to its parent.
    """
    kind: type = type(part)
    if not vars(part):
        return NotImplemented
    reduced = part.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
    if isinstance(reduced, str):
        return reduced
    if reduced[0] is kind and assigned_to_others(kind):
        for argument in (*reduced[1], *gc.get_referents(*reduced[1])):
            links.setdefault(id(argument), {}).update(dict.fromkeys(assigned_to_others(kind), part))
    state = reduced[2] if len(reduced) > 2 else None
    if type(state) is tuple and any(each is vars(part) for each in state):
        return reduced
    if is_array:  # without a state, it loads as an object that already exists, such as numpy.ma.masked
        return reduced if state is None else with_attributes(reduced, _copyable(part, vars(part)))
    if type(state) is dict or "__getstate__" in vars(kind):  # it omits attributes on purpose
        return reduced
    # A function may return an object that already exists, such as a logger, which must not be changed.
    rebuilt = _rebuilt_attributes(part, reduced) if reduced[0] is kind else vars(part)
    # Such a link is for the other constructor to set. Following it would run that one before its arguments are loaded.
    back_links = {name for name, parent in links.get(id(part), {}).items() if vars(part).get(name) is parent}
    omitted = {name: value for name, value in vars(part).items() if name not in rebuilt and name not in back_links}
    attributes = _copyable(part, omitted)
    rebuilt = {name: value for name, value in rebuilt.items() if name not in back_links}
    if rebuilt and not is_of_library(_reducing_class(kind)):  # nobody can act on a warning about a library's caches
        if reduced[0] is kind and holds_plain_data(part, rebuilt):
            attributes[_ORIGINALS] = rebuilt
        else:
            attributes[_EXPECTED] = {name: _content_digest(value, part) for name, value in rebuilt.items()}
    return with_attributes(reduced, attributes, set_state_and_changed_attributes)


def _rebuilt_attributes(part: Any, reduced: tuple[Any, ...]) -> dict[str, Any]:
    """Return the attributes that a copy gets from its constructor alone.

    Those are the private attributes of the class that defines ``__reduce__``, and any that share an object with them.
    """
    private = _private_names_of(_reducing_class(type(part)))
    rebuilt = {name: value for name, value in vars(part).items() if name in private}
    roots = {id(value): value for value in rebuilt.values() if not isinstance(value, _UNCHANGING_TYPES)}
    internals = None
    for name, value in vars(part).items():
        if not roots or name in rebuilt or isinstance(value, _UNCHANGING_TYPES):
            continue
        reached = _reachable([value], ends={id(part), *roots})
        if internals is None and reached.isdisjoint(roots):  # this search is slow, so a direct link avoids it
            # What the constructor is given, such as a container's items, is not rebuilt.
            given = _reachable(reduced[1:3], ends={id(part)})
            internals = _reachable(roots.values(), ends={id(part)}) - given - {id(part)}
        if not (reached.isdisjoint(roots) and reached.isdisjoint(internals or ())):
            rebuilt[name] = value
    return rebuilt


def _reachable(values: Iterable[Any], ends: Collection[int]) -> set[int]:
    """Return the ids of the mutable objects in some values, without looking into those whose ids are ``ends``."""
    found: dict[int, Any] = {}
    while values:
        new = {id(each): each for each in values if id(each) not in found and not isinstance(each, _UNCHANGING_TYPES)}
        found |= new
        values = gc.get_referents(*(each for key, each in new.items() if key not in ends))
    return {key for key, each in found.items() if type(each) not in (tuple, frozenset)}


def _content_digest(value: Any, owner: Any) -> int:
    """Return the digest of an attribute, or 0 if it has none. It leaves out arrays, which may map huge files."""
    with suppress(Exception):
        return digest(value, lambda part: ("omitted", []) if part is owner or is_buffer(part) else decompose_part(part))
    return 0


@cache
def _private_names_of(author: type) -> frozenset[str]:
    return frozenset(name for name in names_used_by(author, *dir(author)) if name.startswith("_"))


def _copyable(part: Any, attributes: dict[str, Any]) -> dict[str, Any]:
    """Return the attributes that can be pickled. Raise `LosesDetail` for another one, unless a copy recreates it."""
    kind: type = type(part)
    kept = {}
    for name, value in attributes.items():
        if _is_picklable(value, part):
            kept[name] = value
        elif name not in names_used_by(kind, "__init__", "__new__", "__setstate__", "__array_finalize__"):
            raise LosesDetail(f"its copies lack the attribute {name}", "keep that value elsewhere")
    return kept


class _TrialPickler(CloudPickler):
    """Writes nothing, and stops at an attribute's owner and at locks, which the state's own pickler handles."""

    def __init__(self, owner: Any) -> None:
        super().__init__(SimpleNamespace(write=id), pickle.HIGHEST_PROTOCOL)
        self._owner = owner

    def reducer_override(self, part: Any) -> Any:
        if part is self._owner or type(part) in LOCK_TYPES:
            return object, ()
        return super().reducer_override(part)


def _is_picklable(value: Any, owner: Any) -> bool:
    if type(value) in _SCALAR_TYPES:
        return True
    try:
        _TrialPickler(owner).dump(value)
    except RecursionError:  # the state's own pickler flattens long chains
        return True
    except Exception:
        return False
    return True


def with_attributes(reduced: tuple[Any, ...], attributes: dict[str, Any], setter: Any = None) -> tuple[Any, ...]:
    """Return a result of ``__reduce__`` that also sets these attributes, by default with `set_state_and_attributes`."""
    function, arguments, state, items, pairs, own_setter = (*reduced, None, None, None, None)[:6]
    if not attributes or own_setter is not None:
        return reduced
    return function, arguments, (state, attributes), items, pairs, setter or set_state_and_attributes


def set_state_and_changed_attributes(part: Any, both: tuple[Any, dict[str, Any]]) -> None:
    """Do what `set_state_and_attributes` does, and repair or report what the constructor has got wrong."""
    expected = both[1].pop(_EXPECTED, {})
    originals = both[1].pop(_ORIGINALS, {})
    set_state_and_attributes(part, both)
    if not all(_has_equal_attribute(part, name, value) for name, value in originals.items()):
        shared = {
            name for name in originals if _is_shared(part, name) and _has_equal_attribute(part, name, originals[name])
        }
        vars(part).update({name: value for name, value in originals.items() if name not in shared})
    for name, original in expected.items():
        if original and _content_digest(vars(part).get(name), part) != original:
            message = (
                f"{type(part).__name__}.{name} is not copied faithfully, because __reduce__ omits it, so a restart "
                "resets it; return it from __reduce__, or define __getstate__ if that is intended"
            )
            report_lost_part(message, message)


def _is_shared(part: Any, name: str) -> bool:
    """Return whether the constructor has set an attribute to a global or a class attribute."""
    value = vars(part).get(name)
    for base in type(part).__mro__:
        module = getattr(vars(base).get("__init__"), "__globals__", {})
        if any(each is value for each in (*vars(base).values(), *module.values())):
            return True
    return False


def _has_equal_attribute(part: Any, name: str, value: Any) -> bool:
    def open_part(inner: Any) -> tuple[str, Any]:
        if inner is part:
            return "omitted", []
        kind: type = type(inner)
        tag, content = decompose_part(inner)
        return tag, [*content, vars(inner)] if may_omit_attributes(kind) else content

    with suppress(Exception):  # it is missing, or is part of a cycle that is still being loaded
        return digest(vars(part)[name], open_part) == digest(value, open_part)
    return False


def set_state_and_attributes(part: Any, both: tuple[Any, dict[str, Any]]) -> None:
    """Give a new instance its state as pickle would, and then the attributes that were omitted from that state."""
    state, attributes = both
    if state is not None and hasattr(part, "__setstate__"):
        part.__setstate__(state)
    elif state is not None:
        in_dict, in_slots = state if type(state) is tuple else (state, {})
        vars(part).update(in_dict or {})
        for name, value in in_slots.items():
            setattr(part, name, value)
    vars(part).update(attributes)
