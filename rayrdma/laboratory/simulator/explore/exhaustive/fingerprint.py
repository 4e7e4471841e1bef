"""Fingerprints of process states: two processes with equal fingerprints behave identically on every future input.

The state of a process is everything that its coroutines can reach: each one's position, its variables, and what it
awaits. The fingerprint serialises that as a sequence of plain values. An object that is reached a second time is
written as a back-reference number. Data that cannot affect behaviour is left out: delay counts, operation numbers, and
anything that no coroutine awaits any more.

An object of an unknown type makes the state count as new. That costs search time, but never hides a state.
"""

from __future__ import annotations

import enum
import gc
import random
import struct
from collections import deque
from collections.abc import Hashable, Iterable
from functools import cache
from itertools import count
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    CoroutineType,
    FrameType,
    FunctionType,
    GeneratorType,
    MethodType,
    ModuleType,
    UnionType,
)
from typing import Any

import msgspec

from rayrdma.model.permissions import Permission
from rayrdma.model.signatures import Signatures
from rayrdma.model.tasks import Completion, Task

from .local import LocalProcess

ATOMS = (type(None), bool, int, float, complex, str, bytes, enum.Enum, Permission, range, type(...))
FIXED = (type, ModuleType, CodeType, UnionType, Signatures)
"""Types whose instances never change during a run, so that their identity is enough."""
EMPTY: tuple[Iterable[Any], ...] = ([], (), {}, {}.values(), {}.items(), set(), range(0), "", b"")
ITERATORS: tuple[type, ...] = (*(type(iter(empty)) for empty in EMPTY), enumerate, zip, reversed)
IGNORED_ATTRIBUTES = {
    "depth",
    "decision_depth",
    "number",
    "_posted",
    "process",
    "current",
    "signatures",
    "regions",
    "graph",
    "looks",
    "boundary",
}
"""Attributes of the library's classes that fingerprints omit: they do not affect behaviour, or are constant."""
POINTER_BYTES = struct.calcsize("P")
_unique_ids = count()
_fixed: dict[int, Any] = {}
"""The immutable objects seen so far. They are kept alive so that their ids are never reused."""


def fingerprint(process: LocalProcess, main: Task[Any]) -> tuple[tuple[Hashable, ...], frozenset[int]]:
    """Return a process's fingerprint, and the memories whose responses no longer matter to it.

    Two states of one process have equal fingerprints only if the process behaves identically in both. A memory's
    response no longer matters if no coroutine can reach the outstanding operation and no other operation is queued for
    that memory.
    """
    walk = _Walk(process)
    walk.all((process.decided, process.decision, process.omega, process.named, main))
    for waits in (process.receivers, process.elections, process.changes, process.sleeps):
        walk.all(waits)
    walk.all(process.inbox)
    walk.all(process.notes)
    walk.one(process.__dict__.get("rng"))
    walk.all(process.queued)
    out_of_sight = set()
    for memory, operation in enumerate(process.outstanding):
        if operation is None or walk.has_visited(operation):
            walk.one(operation)
        else:
            walk.one("out of sight")
            if not process.queued[memory]:
                out_of_sight.add(memory)
    return tuple(walk.tokens), frozenset(out_of_sight)


class _Walk:
    """A depth-first traversal of an object graph that serialises each object into ``tokens``."""

    def __init__(self, process: LocalProcess) -> None:
        self.tokens: list[Hashable] = []
        self._visited: dict[int, int] = {id(process): 0}
        self._kept: list[Any] = []  # keeps visited objects alive, so that their ids are not reused

    def all(self, things: Iterable[Any]) -> None:
        for thing in things:
            self.one(thing)
        self.tokens.append("end")

    def has_visited(self, thing: object) -> bool:
        """Return whether the traversal has already visited ``thing``."""
        return id(thing) in self._visited

    def one(self, thing: Any) -> None:
        kind: type = type(thing)
        if isinstance(thing, ATOMS):
            self.tokens.append((kind, thing))
            return
        if isinstance(thing, FIXED) or kind.__module__.startswith("msgspec."):
            self.tokens.append(id(_fixed.setdefault(id(thing), thing)))
            return
        known = self._visited.get(id(thing))
        if known is not None:
            self.tokens.append(known)
            return
        self._visited[id(thing)] = len(self._visited)
        self._kept.append(thing)
        self.tokens.append(id(_fixed.setdefault(id(kind), kind)))
        self._parts(thing)

    def _parts(self, thing: Any) -> None:
        kind: Any = type(thing)
        if isinstance(thing, Completion):
            self._completion(thing)
        elif isinstance(thing, tuple | list | deque):
            self.all(thing)
        elif isinstance(thing, dict):
            self.all(part for item in thing.items() for part in item)
        elif isinstance(thing, set | frozenset):
            self._unordered(thing)
        elif isinstance(thing, CoroutineType):
            self._coroutine(thing, thing.cr_frame)
        elif isinstance(thing, GeneratorType):
            self._coroutine(thing, thing.gi_frame)
        elif isinstance(thing, MethodType):
            self.all((thing.__func__, thing.__self__))
        elif isinstance(thing, FunctionType):
            self.all((thing.__code__, thing.__closure__, thing.__defaults__, thing.__kwdefaults__))
        elif isinstance(thing, BuiltinFunctionType):
            self.all((thing.__name__, thing.__self__))
        elif isinstance(thing, CellType):
            self.all(gc.get_referents(thing))
        elif isinstance(thing, random.Random):
            self.one(thing.getstate())
        elif isinstance(thing, msgspec.Struct):
            self.all(getattr(thing, field) for field in thing.__struct_fields__)
        elif isinstance(thing, ITERATORS):
            self.one(thing.__reduce__())
        elif _is_plain(kind):
            self._attributes(thing)
        else:
            self.tokens.append(("never before", next(_unique_ids)))

    def _completion(self, completion: Completion[Any]) -> None:
        if completion.done:
            self.all(("done", completion.value))
        elif isinstance(completion, Task) and completion.fenced:
            self.tokens.append("fenced")
        else:
            self._attributes(completion)

    def _unordered(self, things: Iterable[Any]) -> None:
        members: list[Hashable] = []
        for thing in things:
            if not isinstance(thing, ATOMS):
                members.append(("never before", next(_unique_ids)))
            else:
                members.append((type(thing).__qualname__, repr(thing)))
        self.tokens += sorted(members, key=repr)
        self.tokens.append("end")

    def _coroutine(self, coroutine: Any, frame: FrameType | None) -> None:
        if frame is None:
            self.tokens.append("over")
            return
        names = frame.f_locals
        self.tokens.append((id(frame.f_code), frame.f_lasti, tuple(names)))
        # Besides its variables, a coroutine may hold unnamed intermediate values of an expression on its stack.
        parts = [part for part in gc.get_referents(coroutine) if part is not names and not isinstance(part, FrameType)]
        self.all(names.values())
        self.all(parts)

    def _attributes(self, thing: Any) -> None:
        kind: Any = type(thing)
        ours = kind.__module__.startswith("rayrdma.model.") or isinstance(thing, LocalProcess)
        for name in _slots(kind):
            if not (ours and name in IGNORED_ATTRIBUTES):
                self.tokens.append(name)
                self.one(getattr(thing, name, "never set"))
        for name, value in getattr(thing, "__dict__", {}).items():
            if not (ours and name in IGNORED_ATTRIBUTES):
                self.tokens.append(name)
                self.one(value)
        self.tokens.append("end")


@cache
def _slots(kind: Any) -> tuple[str, ...]:
    return tuple(name for base in kind.__mro__ for name in _own_slots(base) if name not in ("__dict__", "__weakref__"))


def _own_slots(base: type) -> tuple[str, ...]:
    slots = base.__dict__.get("__slots__", ())
    return (slots,) if isinstance(slots, str) else tuple(slots)


@cache
def _is_plain(kind: Any) -> bool:
    """Return whether instances of ``kind`` hold only attributes: their size leaves no room for hidden C state."""
    own = len(_slots(kind)) + (kind.__weakrefoffset__ > 0) + (kind.__dictoffset__ > 0)
    return bool(kind.__basicsize__ == object.__basicsize__ + own * POINTER_BYTES)
