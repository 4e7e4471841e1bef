"""Pickles long chains of instances, such as linked lists, which would exceed the recursion limit.

The links are first pickled without their attributes, which follow in one flat list. They are complete before the rest
of the value is loaded. Everything else, such as the items that the links hold, is pickled as usual.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from copyreg import dispatch_table
from gc import get_referents, is_tracked
from types import FunctionType, ModuleType
from typing import Any

from cloudpickle import CloudPickler

from rayrdma.framework.core.serde.refusals import CannotKeep

TALL_HEIGHT = 60
"""A part is *tall* if a path of this many references starts at it. Pickle copes with several times as many."""
HEAP_TYPE = 1 << 9
"""The bit in ``type.__flags__`` that marks a class that is not built into the interpreter."""
_LOAD_METHODS = "__setstate__", "__reduce__", "__reduce_ex__", "__hash__", "__new__"


def _can_defer(kind: type) -> bool:
    """Return whether an instance of this type can be created, and used as a key, before its attributes are set."""
    cls: Any = kind
    has_default_reduce = cls.__reduce_ex__ is object.__reduce_ex__ and cls.__reduce__ is object.__reduce__
    is_registered = kind in dispatch_table or kind in CloudPickler.dispatch_table
    is_plain = bool(kind.__flags__ & HEAP_TYPE) and not issubclass(kind, dict | list)
    return is_plain and has_default_reduce and not is_registered and cls.__hash__ in (None, object.__hash__)


def _reads_its_parts(kind: type) -> bool:
    """Return whether loading an instance of this type runs Python code, which may read the objects that it holds."""
    return any(isinstance(getattr(kind, name, None), FunctionType) for name in _LOAD_METHODS)


def inner_parts(part: Any) -> Iterator[Any]:
    """Return the containers and instances that an object refers to, without classes, modules and functions."""
    array = getattr(sys.modules.get("numpy"), "ndarray", None)
    inner = (part.flat if part.dtype == object else ()) if type(part) is array else get_referents(part)
    containers = (child for child in inner if is_tracked(child) or type(child) in (array, dict, tuple))
    return (child for child in containers if not issubclass(type(child), type | ModuleType | FunctionType))


def _measure_heights(value: Any) -> tuple[dict[int, int], list[Any]]:
    """Return the length of the longest path from each part, by id, and the tall parts. Cycles are cut."""
    heights, tall, stack = {id(value): 0}, [], [(value, inner_parts(value))]
    while stack:
        part, children = stack[-1]
        if (child := next(children, None)) is None:
            stack.pop()
            tall += [part] * (heights[id(part)] >= TALL_HEIGHT)
            if not stack:
                break
            part, child = stack[-1][0], part
        if id(child) in heights:
            heights[id(part)] = max(heights[id(part)], heights[id(child)] + 1)
        else:
            heights[id(child)] = 0
            stack.append((child, inner_parts(child)))
    return heights, tall


class Flattened:
    """A value whose links are pickled apart from their attributes. It loads as the value itself.

    Attributes:
        value: the value that is pickled.
        deferred_types: the types of the links, and of their owners if those may read them in ``__setstate__``. Only
            their tall instances are deferred, so a short part never refers to an empty link, except in a cycle.
    """

    def __init__(self, value: Any) -> None:
        self.value, self._is_complete = value, False
        self._states: list[tuple[Any, Any]] = []
        self._shells: dict[int, Any] = {}
        self._heights, tall = _measure_heights(value)
        counts = Counter(map(type, tall))
        self.deferred_types = {
            kind for kind, count in counts.items() if (count > 1 or hasattr(kind, "__setstate__")) and _can_defer(kind)
        }

    def collect(self, dump: Callable[[Any], None]) -> None:
        """Find all links, with the ``dump`` method of a pickler that uses `reduce` and discards its output."""
        done = 0
        dump(self.value)
        while pending := self._states[done:]:
            done += len(pending)
            dump(pending)
        self._is_complete = True
        self._check_nothing_reads_empty_links()
        # An instance's __setstate__ may use the instances that it refers to, so those come first.
        self._states.sort(key=lambda each: (hasattr(type(each[0]), "__setstate__"), self._heights.get(id(each[0]), 0)))

    def _check_nothing_reads_empty_links(self) -> None:
        parts, seen = [instance for instance, _ in self._states], {*self._shells}
        for part in parts:  # the loop appends the tall parts that are loaded together with the links
            if id(part) not in self._shells and _reads_its_parts(type(part)):
                raise CannotKeep(
                    f"a {type(part).__name__} holds a long chain, and would be loaded before the chain is complete",
                    "keep the chain in plain attributes, lists or dicts",
                )
            inner = {id(child): child for child in inner_parts(part) if self._is_tall(child) and id(child) not in seen}
            seen.update(inner)
            parts += inner.values()

    def _is_tall(self, part: Any) -> bool:
        return self._heights.get(id(part), 0) >= TALL_HEIGHT

    def reduce(self, instance: Any) -> Any:
        """Reduce an instance of one of the `deferred_types` without its attributes."""
        if not self._is_complete and id(instance) not in self._shells and self._is_tall(instance):
            function, arguments, state, *_ = instance.__reduce_ex__(4)
            self._shells[id(instance)] = function, arguments
            self._states.append((instance, state))
        return self._shells.get(id(instance), NotImplemented)

    def __reduce__(self) -> Any:
        return after_links, (_Links(self._states), self.value)


class _Links:
    def __init__(self, states: list[tuple[Any, Any]]) -> None:
        self._states = states

    def __reduce__(self) -> Any:
        return fill_links, (self._states,)


# Stored pickles refer to the next two functions by name.
def after_links(links: None, value: Any) -> Any:
    """Return the value. Pickle loads arguments in order, so `fill_links` has run before the value was loaded."""
    return value


def fill_links(states: list[tuple[Any, Any]]) -> None:
    """Set the attributes of each instance, as pickle would."""
    for instance, state in states:
        if state is not None and hasattr(type(instance), "__setstate__"):
            instance.__setstate__(state)
            continue
        attributes, slots = state if isinstance(state, tuple) else (state, None)
        if attributes:
            vars(instance).update(attributes)
        for name, item in (slots or {}).items():
            setattr(instance, name, item)
