"""Stops a read before a line that may change the state, so that it gets a dry run although it is not due.

The lines come from the bytecode of the user's functions that the read names. A read without such lines is not traced.
A line that stores into the instance, or into one of its built-in containers, needs a dry run whenever it is reached.
Any other, such as a store into a helper's argument, is trusted once a dry run that has reached it has passed.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from itertools import takewhile
from sys import gettrace, settrace
from types import CodeType, FrameType
from typing import Any, NamedTuple, TypeAlias

from rayrdma.replication.executor.apparent_writes import CHANGING_NAMES, LOOKUP_NAMES, Step, reachable_code, steps_in
from rayrdma.replication.serde.calls import error_in
from rayrdma.replication.serde.paths import attributes_of
from rayrdma.replication.serde.records import pickles_itself

Path: TypeAlias = tuple[str, ...]
"""How code has got a value: a parameter's name, followed by attributes, `_ITEM`s and `_RESULT`s."""
_ITEM, _RESULT = "[]", "()"
_CONTAINERS = dict, list, set, deque, bytearray
_CHANGING_METHODS = CHANGING_NAMES | {"difference_update", "intersection_update", "symmetric_difference_update"}
_CHANGING_FUNCTIONS = frozenset({"heapify", "heappop", "heappush", "heapreplace", "insort", "shuffle"})
_STORING_FUNCTIONS = frozenset({"setattr", "delattr", "next"})
_MISSING = object()


class _Stopped(BaseException):
    """Ends a read that is about to write."""


class _Write(NamedTuple):
    """What an instruction may change.

    Attributes:
        is_store: whether it changes a value of any class. Otherwise it is only known to change a container.
    """

    target: Path
    is_store: bool


class WritingLines:
    """The lines at which one read-only method may write.

    Args:
        lines: by the id of a function's code, and then by line number.
        code: those functions, so that their ids stay in use.
        tables: the attributes that it names and that hold a ``defaultdict``, in which a lookup is a write.
    """

    def __init__(self, lines: dict[int, dict[int, list[_Write]]], code: list[CodeType], tables: list[str]) -> None:
        self._lines, self._code, self._tables = lines, code, tables
        # A ``finally`` block would write while the read is being stopped, so it stops before such a function.
        self._unstoppable = {id(each) for each in code if _handles_everything(each)}

    def read(self, instance: Any, unchecked: Callable[[], bytes], checked: Callable[[], bytes]) -> bytes:
        """Return the result of ``unchecked``, or that of ``checked`` if the read turns out to need a dry run.

        Args:
            instance: None for a pooled actor that is not loaded.
        """
        # A debugger or coverage would miss the read if its tracer were replaced.
        if instance is None or (self._lines and gettrace() is not None):
            return checked()
        attributes = attributes_of(instance) if self._tables else {}
        sizes = [(table, len(table)) for table in map(attributes.get, self._tables) if isinstance(table, defaultdict)]
        reached: list[tuple[int, int, bool]] = []
        result = self._trace(instance, unchecked, reached) if self._lines else unchecked()
        has_grown = False
        for table, size in sizes:
            while len(table) > size:  # the new keys are the last ones
                has_grown = True
                table.popitem()
        if not (reached or has_grown):
            return result
        result = checked()
        for key, line, is_certain in reached[:1]:
            if not (is_certain or "is read-only but changes" in error_in(result)):
                del self._lines[key][line]
                if not self._lines[key]:
                    del self._lines[key]
        return result

    def _trace(self, instance: Any, read: Callable[[], bytes], reached: list[tuple[int, int, bool]]) -> bytes:
        lines, unstoppable = self._lines, self._unstoppable

        def on_call(frame: FrameType, event: str, _: Any) -> Any:
            if (key := id(frame.f_code)) in unstoppable:
                reached.append((key, frame.f_lineno, True))
                raise _Stopped
            return on_line if key in lines else None

        def on_line(frame: FrameType, event: str, _: Any) -> Any:
            if event == "line" and (writes := lines[id(frame.f_code)].get(frame.f_lineno)):
                is_certain = any(_is_certain(each, frame.f_locals, instance) for each in writes)
                reached.append((id(frame.f_code), frame.f_lineno, is_certain))
                raise _Stopped
            return on_line

        settrace(on_call)
        try:
            return read()
        except _Stopped:  # a thread that gets signals takes it for an interruption, and not for the read's result
            return b""
        finally:
            settrace(None)


def find_writing_lines(instance: Any, method: str) -> WritingLines | None:
    """Return the lines at which a method may write, or None if it has none."""
    code = [each for each, *_ in reachable_code(type(instance), method)]
    lines: dict[int, dict[int, list[_Write]]] = {}
    for each in code:
        parameters = each.co_varnames[: each.co_argcount + each.co_kwonlyargcount]
        # The read's own arguments are copies, and a comprehension's only parameter is its iterator.
        roots = parameters[:1] if each is code[0] else [name for name in parameters if name.isidentifier()]
        for line, write in _writes_in([*steps_in(each)], {*roots, *{"self"} & {*each.co_freevars}}):
            lines.setdefault(id(each), {}).setdefault(line, []).append(write)
    names = {name for each in code for name in each.co_names}
    tables = [name for name, part in attributes_of(instance).items() if name in names and isinstance(part, defaultdict)]
    return WritingLines(lines, code, tables) if lines or tables else None


def _writes_in(steps: list[Step], roots: set[str]) -> Iterator[tuple[int, _Write]]:
    """Yield each change of a value that a function has got from some of its variables, with its line."""
    paths: dict[str, Path] = {name: (name,) for name in roots}
    stores = Counter(step.argval for step in steps if step.opname in ("STORE_FAST", "STORE_DEREF"))
    for index, step in enumerate(steps):
        if step.opname not in ("LOAD_FAST", "LOAD_DEREF") or step.argval not in paths:
            continue
        path, use, is_store = _follow(steps, index, paths[step.argval])
        called = next((each.argval for each in steps[index - 1 :: -1] if each.opname != "PUSH_NULL"), None)
        if use is not None and use.opname in ("STORE_FAST", "STORE_DEREF"):
            # After ``rows = sorted(rows)``, the variable may hold a copy.
            paths.setdefault(use.argval, path if stores[use.argval] == 1 else (*path, _RESULT))
        elif use is not None and step.line:
            yield step.line, _Write(path, is_store)
        elif step.line and type(called) is str and called in _CHANGING_FUNCTIONS | _STORING_FUNCTIONS:
            yield step.line, _Write(path, called in _STORING_FUNCTIONS)


def _follow(steps: list[Step], start: int, path: Path) -> tuple[Path, Step | None, bool]:
    """Follow a value on the stack through lookups.

    Returns:
        The last value's path; the instruction that changes it or assigns it to a variable; whether that is a store.
    """
    above, in_call = 0, False
    for index in range(start + 1, len(steps)):
        step = steps[index]
        name = step.opname
        if in_call:
            above += step.effect
            in_call = above > 0
        elif above == 0 and name == "LOAD_ATTR":
            path += (step.argval,)
        elif above == 0 and name == "LOAD_METHOD":
            if step.argval in _CHANGING_METHODS:
                return path, step, False
            if step.argval in LOOKUP_NAMES and step.argval not in ("get", "values", "items"):
                break  # its result is a new object
            path += {"get": (_ITEM,), "values": (), "items": ()}.get(step.argval, (_RESULT,))
            above, in_call = step.effect, True
        elif above == 0 and name in ("GET_ITER", "FOR_ITER", "UNPACK_SEQUENCE"):
            path += (_ITEM,) * (name == "GET_ITER")
            if name == "UNPACK_SEQUENCE" and steps[index + step.argval].opname == "STORE_FAST":
                return path, steps[index + step.argval], False  # as in ``for key, row in self.rows.items()``
        elif above == 0 and name in ("STORE_FAST", "STORE_DEREF"):
            return path, step, False
        elif above == 1 and name == "BINARY_SUBSCR" and not _is_slice(steps[index - 1]):
            path, above = (*path, _ITEM), 0
        elif _is_store(step, steps[index + 1 : index + 2], above):
            return path, step, True
        elif above == 1 and name == "BINARY_OP" and "=" in step.argrepr:  # ``rows += more`` changes a list in place
            return path, step, False
        elif (above := above + step.effect) <= 0 or "JUMP" in name:
            break
    return path, None, False


def _is_slice(key: Step) -> bool:
    return key.opname == "BUILD_SLICE" or type(key.argval) is slice


def _is_store(step: Step, following: list[Step], above: int) -> bool:
    if step.opname == "COPY":  # that is how ``self.n += 1`` and ``rows[key] += 1`` begin
        expected = {(0, 1): "LOAD_ATTR", (1, 2): "COPY"}.get((above, step.argval))
        return any(each.opname == expected for each in following)
    depths = {"STORE_ATTR": 0, "DELETE_ATTR": 0, "STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
    return depths.get(step.opname) == above


def _is_certain(write: _Write, variables: Any, instance: Any) -> bool:
    """Return whether a write goes to a part of the instance. A container's first item stands for the others."""
    part = variables.get(write.target[0], _MISSING)
    if part is not instance:
        return False
    for name in write.target[1:]:
        if name != _ITEM:
            kind: type = type(part)
            if pickles_itself(kind):  # it may leave out a cache, which a read may fill
                return False
            part = attributes_of(part).get(name, _MISSING)
        elif isinstance(part, dict | list | tuple | deque):
            part = next(iter(dict.values(part) if isinstance(part, dict) else part), [])
        else:  # it may return a copy, as an array does for a mask
            return False
    return part is not _MISSING and (write.is_store or isinstance(part, _CONTAINERS))


def _handles_everything(code: CodeType) -> bool:
    """Return whether code has a ``finally`` block, or a handler that would catch `_Stopped`."""
    steps = [*steps_in(code)]
    for index in (index for index, step in enumerate(steps) if step.opname == "PUSH_EXC_INFO"):
        rest = takewhile(lambda each: each.opname.startswith(("LOAD_", "BUILD_TUPLE")), steps[index + 1 :])
        test = steps[index + 1 + len([*rest])]
        if test.opname not in ("CHECK_EXC_MATCH", "WITH_EXCEPT_START"):
            return True
    return "BaseException" in code.co_names
