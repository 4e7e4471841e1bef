"""Reports writes to large tables, which would take too long to compare after every event.

A built-in container has no hook for that. So for the length of a run, its class is replaced by a subclass that has the
same layout and reports the calls of the methods that write. The container keeps its identity, so that every reference
to it is covered. Python refuses to assign ``__class__`` of a built-in object, hence `ctypes`.
"""

from __future__ import annotations

import ctypes
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

PLAIN_CONTAINERS = list, dict, set, deque, defaultdict
WRITING_METHODS = frozenset(
    {"__init__", "__setitem__", "__delitem__", "__iadd__", "__imul__", "__ior__", "__iand__", "__isub__", "__ixor__"}
    | {"append", "appendleft", "extend", "extendleft", "insert", "pop", "popleft", "popitem", "remove", "clear"}
    | {"sort", "reverse", "rotate", "setdefault", "update", "add", "discard", "__missing__"}
    | {"difference_update", "intersection_update", "symmetric_difference_update"}
)
_CLASS_OFFSET = object.__basicsize__ - ctypes.sizeof(ctypes.c_void_p)  # the last field of every object's header
_add_reference = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_IncRef", ctypes.pythonapi))
_drop_reference = ctypes.PYFUNCTYPE(None, ctypes.py_object)(("Py_DecRef", ctypes.pythonapi))


class WriteTraps:
    """The traps of one run.

    Attributes:
        is_sprung: whether a method that writes has been called on one of the containers. The caller resets it.
    """

    def __init__(self) -> None:
        self.is_sprung = False
        self._classes: dict[type, type] = {}
        self._containers: list[tuple[Any, type]] = []  # each with its original class
        self._arrays: list[tuple[str, Any]] = []

    @property
    def has_containers(self) -> bool:
        """Whether a trap is set that can spring."""
        return bool(self._containers)

    def add_container(self, container: Any) -> bool:
        """Report the writes to a container, or return False if its class is none of `PLAIN_CONTAINERS`."""
        if (kind := type(container)) not in PLAIN_CONTAINERS:
            return kind in self._classes.values()
        if kind not in self._classes:
            self._classes[kind] = self._create_class(kind)
        # Ctrl-C may arrive between any two lines, here and in `_remove`. In this order, it can only leak a reference.
        _add_reference(self._classes[kind])  # the garbage collector expects each instance to own one
        self._containers.append((container, kind))
        _set_class(container, self._classes[kind])
        return True

    def add_array(self, name: str, array: Any) -> bool:
        """Make a NumPy array read-only, or return False if it is another kind of array."""
        if not hasattr(array, "setflags"):
            return False
        if array.flags.writeable:
            self._arrays.append((name, array))
            array.setflags(write=False)
        return True

    def written_array(self, error: BaseException) -> str | None:
        """Return the names of the arrays if an error comes from a write to one. NumPy does not say to which."""
        is_write = isinstance(error.__cause__, ValueError) and "read-only" in str(error.__cause__)
        return " or ".join(dict.fromkeys(name for name, _ in self._arrays)) if is_write and self._arrays else None

    def remove(self) -> None:
        """Make all containers and arrays as they were."""
        try:
            self._remove()
        finally:
            self._remove()  # finishes the work after Ctrl-C

    def _remove(self) -> None:
        while self._containers:
            container, kind = self._containers[-1]
            _set_class(container, kind)
            self._containers.pop()
            _drop_reference(self._classes[kind])
        # A view can become writable only after its base.
        for _, array in sorted(self._arrays, key=lambda each: each[1].base is not None):
            with suppress(ValueError):
                array.setflags(write=True)
        self._arrays.clear()

    def _create_class(self, kind: Any) -> type:
        def reporting(method: Callable[..., Any]) -> Callable[..., Any]:
            def write(*arguments: Any, **named: Any) -> Any:
                self.is_sprung = True
                return method(*arguments, **named)

            return write

        # Copies, pickles and texts of the container must be those of an ordinary one.
        disguise = {
            "__slots__": (),
            "__class__": property(lambda _: kind),
            "__new__": lambda _, *arguments, **named: kind(*arguments, **named),
            "__reduce_ex__": lambda container, version: kind.copy(container).__reduce_ex__(version),
            "__repr__": lambda container: repr(kind.copy(container)),
        }
        writes = {name: reporting(getattr(kind, name)) for name in WRITING_METHODS if hasattr(kind, name)}
        return type(kind.__name__, (kind,), disguise | writes)


def _set_class(instance: Any, kind: type) -> None:
    ctypes.c_void_p.from_address(id(instance) + _CLASS_OFFSET).value = id(kind)
