"""Finds the variables and attributes that a protocol's code may assign, so that a run compares only those often."""

from __future__ import annotations

import dis
from collections import defaultdict
from collections.abc import Iterable, Iterator
from types import CodeType

from .write_traps import PLAIN_CONTAINERS, WRITING_METHODS

_REFLECTION = frozenset(("setattr", "delattr", "vars", "globals", "exec", "__dict__", "__setattr__", "__delattr__"))
_EXACT_WRITERS = frozenset(("pickle", "_pickle", "cloudpickle", "dill", "marshal", "yaml", "pprint"))
"""These libraries write a subclass of a container differently, or not at all."""
_WITHOUT_FILES = frozenset(
    {"rayrdma", "msgspec", "builtins", "abc", "typing", "types", "dataclasses", "enum", "contextlib", "copy", "re"}
    | {"collections", "functools", "itertools", "operator", "heapq", "bisect", "math", "random", "statistics"}
)
"""Code that uses only these libraries opens no file, except through ``open``."""
_LOADS = "LOAD_ATTR", "LOAD_METHOD"
_CONSTRUCTION = frozenset(("__init__", "__post_init__", "__setattr__", "__delattr__"))
"""These methods fill new objects. If one changes a shared object, the code that undoes that is found instead."""


class Assignments:
    """What the functions that were added may assign.

    Attributes:
        bypassed: the names of the container classes that they may change without calling an instance's method, or
            whose write traps they could notice.
        attributes: the names of the attributes that they may assign on another object than ``self``.
        is_unbounded: whether they may assign or delete any name.
        may_open_files: whether they name ``open``, or use a library that may call it.
    """

    def __init__(self) -> None:
        self.bypassed: set[str] = set()
        self.attributes: set[str] = set()
        self.is_unbounded = self.may_open_files = False
        self._names: set[str] = set()
        self._names_on_self: defaultdict[str, set[str]] = defaultdict(set)  # by the name of the method's class

    def add(self, code: CodeType) -> None:
        """Add a function, and those that it defines."""
        owner = code.co_qualname.rpartition(".")[0].rpartition(".")[2]
        is_method = owner not in ("", "<locals>") and code.co_varnames[:1] == ("self",)
        for each in code_in(code):
            self._add_code(each, self._names_on_self[owner] if is_method else self._names)

    def add_library(self, name: str) -> None:
        """Add a library's module that the functions use."""
        package = name.partition(".")[0].lstrip("_")
        self.may_open_files |= package not in _WITHOUT_FILES
        if package in ("heapq", "queue"):  # under any name, or through a priority queue
            self.bypassed.add("list")
        if not _EXACT_WRITERS.isdisjoint(name.split(".")):
            self.bypassed.update(kind.__name__ for kind in PLAIN_CONTAINERS)

    def _add_code(self, code: CodeType, on_self: set[str]) -> None:
        is_construction = code.co_name in _CONSTRUCTION
        if not _REFLECTION.isdisjoint(code.co_names):
            self.is_unbounded |= not is_construction
            self.attributes.update(each for each in code.co_consts if isinstance(each, str))
        self.may_open_files |= not {"open", "__import__"}.isdisjoint(code.co_names)
        steps = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
        self._add_tests_of_types(code, steps)
        updated = None  # the attribute of a ``self.x += ...`` that has begun
        for earlier, previous, step in zip(steps[:1] + steps, steps, steps[1:], strict=False):
            if step.opname in ("STORE_GLOBAL", "STORE_DEREF"):
                self._names.add(step.argval)
            elif step.opname in ("DELETE_GLOBAL", "DELETE_DEREF", "DELETE_ATTR"):
                self.is_unbounded = True
            elif step.opname == "STORE_ATTR":
                is_on_self = _loads_self(previous) or (previous.opname == "SWAP" and step.argval == updated)
                if not is_on_self:
                    self.attributes.add(step.argval)
                if not is_construction:
                    (on_self if is_on_self else self._names).add(step.argval)
            elif step.argval == "at" and (step.opname == "LOAD_METHOD" or "NULL|self" in step.argrepr):
                self.bypassed.add("ndarray")  # ``numpy.add.at`` writes even to a read-only array
            elif step.opname == "LOAD_ATTR" and previous.opname == "COPY":
                updated = step.argval if _loads_self(earlier) else None
            elif previous.opname == "LOAD_GLOBAL" and step.opname in _LOADS and step.argval in WRITING_METHODS:
                self.bypassed.add(previous.argval)  # such as ``list.append(table, 1)``

    def _add_tests_of_types(self, code: CodeType, steps: list[dis.Instruction]) -> None:
        """Find ``type(a) is list`` and ``type(a) is type(b)``, which a trap would make false."""
        loads = [each for each in steps if each.opname == "LOAD_GLOBAL" and each.argval == "type"]
        lines = {each.positions and each.positions.lineno for each in loads}
        for kind in PLAIN_CONTAINERS if loads else ():
            if kind.__name__ in code.co_names or len(lines) < len(loads):
                self.bypassed.add(kind.__name__)

    def may_assign(self, names: Iterable[str], kind: type | None = None) -> bool:
        """Return whether a name may be assigned in a namespace, which is that of an instance if ``kind`` is given."""
        own = [self._names_on_self.get(base.__name__, ()) for base in kind.__mro__] if kind else []
        return self.is_unbounded or any(name in each for name in names for each in (self._names, *own))


def code_in(code: CodeType) -> Iterator[CodeType]:
    """Yield a function's code, and that of the functions and classes that it defines."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_in(constant)


def _loads_self(step: dis.Instruction) -> bool:
    loaded = step.argval[-1] if isinstance(step.argval, tuple) and step.argval else step.argval  # it may load two
    return step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")) and loaded == "self"
