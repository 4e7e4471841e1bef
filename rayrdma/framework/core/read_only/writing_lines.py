"""Stops a read before it may change the state, so that it gets a dry run although it is not due.

A read is stopped at a miss in a ``defaultdict``, and at a line of the user's that changes an object or passes a part of
the state to a library. The lines come from the bytecode of the functions that the read names. A read without such lines
is not traced. If the dry run passes, each place that it has reached is trusted from then on, unless it has written to a
part of the state. Such a write has changed nothing only by chance, so it needs a dry run whenever it is reached.

A stop would leave a cache half filled. So a read that has written to anything but its own new objects is only stopped
before a store into the state. So is any read at a miss, which may occur deep inside a library.

CPython has no write barrier, so two changes are left to the due reads: one that a library makes on some calls from a
line or after such a write, and one by a line whose variable has first held the read's own object.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, MutableMapping, MutableSequence, MutableSet
from functools import partial
from itertools import takewhile
from operator import attrgetter
from sys import getrefcount, gettrace
from types import CodeType, FrameType
from typing import Any, NamedTuple, TypeAlias, cast

from rayrdma.framework.core.read_only.apparent_writes import (
    CHANGING_NAMES,
    LOOKUP_NAMES,
    Step,
    fresh_variables,
    reachable_code,
    steps_in,
    unknown_calls,
)
from rayrdma.framework.core.read_only.missing_keys import read_with_listener
from rayrdma.framework.core.read_only.state_search import ids_in_state
from rayrdma.framework.core.serde.calls import error_in
from rayrdma.framework.core.serde.paths import attributes_of
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.framework.core.serde.records import pickles_itself
from rayrdma.framework.core.state_machine.context import current_context
from rayrdma.framework.core.state_machine.events import (
    IS_LOST_IN_OVERFLOW,
    Hook,
    end_lines,
    event_frame,
    report_lines,
    report_returns,
    run_with_hook,
)
from rayrdma.framework.core.state_machine.headroom import has_headroom
from rayrdma.model.source_location import is_library_file

Path: TypeAlias = tuple[str, ...]
"""How code has got a value: a variable's name or `_GLOBAL`, followed by attributes, `_ITEM`s and `_RESULT`s."""
_Function: TypeAlias = tuple[str, int]
"""A function's name and first line. An id would not do, because a script's class gets new code with each load."""
_Line: TypeAlias = tuple[_Function, int]
_Site: TypeAlias = tuple[frozenset[tuple[_Function, int]], int]
"""The instructions that have led from the method to a miss, and the number of references to the table."""
_MAX_SITE_REFERENCES = 10
_FRAMES_PER_PROBE = 16
_function_of: Callable[[CodeType], _Function] = attrgetter("co_qualname", "co_firstlineno")
_ITEM, _RESULT, _GLOBAL = "[]", "()", "<global>"
_CONTAINERS = MutableMapping, MutableSequence, MutableSet
_CHANGING_METHODS = CHANGING_NAMES | {"difference_update", "intersection_update", "symmetric_difference_update"}
_CHANGING_FUNCTIONS = frozenset({"heapify", "heappop", "heappush", "heapreplace", "insort", "shuffle"})
_STORING_FUNCTIONS = frozenset({"setattr", "delattr", "next"})
_LOOKUP_METHODS = "__getitem__", "format_map"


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
    """The places at which one read-only method may write.

    Args:
        lines: what each line is known to write. That is nothing for a line that only calls other code.
        code: the functions that the method names, starting with itself.
    """

    def __init__(self, lines: dict[_Line, list[_Write]], code: list[CodeType]) -> None:
        self._lines, self._method = lines, _function_of(code[0])
        self._with_finally = {*map(_function_of, filter(_handles_everything, code))}
        self._trusted_misses: set[_Site] = set()
        # Once such a line is trusted, it may write to something that outlives the read but is not stored.
        self._caching = {line for line, writes in lines.items() if writes}
        self._stopped: list[Any] = []  # the instance whose read has just been stopped
        self._distrust({*lines})

    def _distrust(self, lines: set[_Line]) -> None:
        self.untrusted, self._traced = lines, {function for function, _ in lines | self._caching}
        # A ``finally`` block would write while the read is being stopped, so it stops before such a function.
        self._unstoppable = self._with_finally if any(map(self._lines.get, lines)) else set()

    def read(self, unchecked: Callable[[], bytes], checked: Callable[[], bytes]) -> bytes:
        """Return the result of ``unchecked``, or that of ``checked`` if the read turns out to need a dry run."""
        # A debugger or coverage would miss the read if its tracer were replaced.
        if self.untrusted and gettrace() is not None:
            return checked()
        stopped = self._stopped = []
        # A thread that gets signals takes the exception for an interruption, and not for the read's result.
        try:
            result = read_with_listener(partial(self._trace, unchecked) if self.untrusted else unchecked, self._on_miss)
            if not stopped:
                return result
        except _Stopped:
            pass
        self._stopped = []
        return self._learn(stopped[0], checked)

    def _stop(self) -> None:
        self._stopped.append(_running_instance())
        raise _Stopped

    def _on_miss(self, frame: FrameType, table: object, references: int) -> None:
        if (site := self._site_of(frame, references)) and site not in self._trusted_misses:
            if ids_in_state(_running_instance(), {id(table)}):
                self._stop()
            self._trusted_misses.add(site)

    def _site_of(self, frame: FrameType | None, references: int) -> _Site | None:
        """Return where a frame has missed a key, or None if it works for rayrdma.

        ``self.tables.get(name, defaultdict(int))[key]`` may miss in the read's own table or in one of the state.
        The latter has one more reference, so trust in the former does not extend to it.
        """
        site = []
        while frame is not None and not str(frame.f_globals.get("__name__")).startswith("rayrdma."):
            if frame.f_code.co_name == "<module>":  # an import that was stopped would repeat its effects
                break
            site.append((function := _function_of(frame.f_code), frame.f_lasti))
            if function == self._method:
                # The set and the limit keep recursion from producing ever new sites.
                return frozenset(site), min(references, _MAX_SITE_REFERENCES)
            frame = frame.f_back
        return None

    def _trace(self, read: Callable[[], bytes]) -> bytes:
        untrusted, traced, unstoppable, caching = self.untrusted, self._traced, self._unstoppable, {*self._caching}
        storing: FrameType | None = None  # the frame that is on a caching line, which is complete at its next event
        may_have_cached = False

        def on_call(frame: FrameType, event: str, _: Any) -> Any:
            if (key := _function_of(frame.f_code)) in unstoppable and not may_have_cached:
                self._stop()
            return partial(on_line, key) if key in traced else None

        def on_line(key: _Function, frame: FrameType, event: str, _: Any) -> None:
            nonlocal storing, may_have_cached
            may_have_cached |= frame is storing
            may_cache = (line := (key, frame.f_lineno)) in caching and event == "line" and not may_have_cached
            if may_cache and all(_is_only_holder(frame, write.target[0]) for write in self._lines[line]):
                caching.remove(line)  # such an object ends with the read, so it is no cache
            if line in untrusted and event == "line":
                changed = self._changed_at(line, frame, instance := _running_instance())
                if not may_have_cached or ids_in_state(instance, {*map(id, changed)}):
                    self._stop()
                if changed:
                    untrusted.remove(line)
            if line in caching:
                storing = frame

        return _with_tracer(_ShallowTracer(on_call, self._stop) if IS_LOST_IN_OVERFLOW else _Tracer(on_call), read)

    def _changed_at(self, line: _Line, frame: FrameType, instance: Any) -> list[Any]:
        return [part for write in self._lines[line] for part in _changed_by(write, frame.f_locals, instance)]

    def _learn(self, instance: Any, checked: Callable[[], bytes]) -> bytes:
        """Return the result of ``checked``. If its dry run passes, decide anew about each place that it has reached."""
        targets: dict[_Line, dict[int, Any]] = {}
        misses, functions = [], {key for key, _ in self._lines}

        def on_event(frame: FrameType, event: str, _: Any) -> Any:
            if event == "line" and (line := (_function_of(frame.f_code), frame.f_lineno)) in self._lines:
                parts = self._changed_at(line, frame, instance)
                targets.setdefault(line, {}).update((id(part), part) for part in parts)
            return on_event if _function_of(frame.f_code) in functions else None

        read = partial(_with_tracer, _Tracer(on_event), checked) if gettrace() is None else checked
        result = read_with_listener(read, lambda frame, _, count: misses.append(self._site_of(frame, count)))
        if "is read-only but changes" not in error_in(result):
            self._trusted_misses.update(filter(None, misses))
            found = ids_in_state(instance, {key for parts in targets.values() for key in parts})
            writing = {line for line, parts in targets.items() if not found.isdisjoint(parts)}
            self._distrust((self.untrusted - targets.keys()) | writing)
        return result


def _running_instance() -> Any:
    # A pooled actor may not be loaded before its read has begun.
    return getattr(current_context(None), "value", None)


def _is_only_holder(frame: FrameType, name: str) -> bool:
    """Return whether nothing but a frame's variable refers to its value."""
    variables = frame.f_locals
    # The argument is a reference too. So is the item in ``f_locals``, which is a copy before Python 3.13.
    return name in variables and getrefcount(variables[name]) <= 2 + (type(variables) is dict)


class _Tracer(Hook):
    """Calls a function as ``sys.settrace`` would, for starts, lines and returns."""

    def __init__(self, on_call: Callable[[FrameType, str, Any], Any]) -> None:
        self._on_call = on_call
        self._by_frame: dict[FrameType, Callable[[FrameType, str, Any], Any]] = {}

    def on_start(self, code: CodeType) -> None:
        if (tracer := self._on_call(frame := event_frame(), "call", None)) is not None:
            self._by_frame[frame] = tracer
            report_lines(frame)
            report_returns(code)

    def on_line(self) -> None:
        if (tracer := self._by_frame.get(frame := event_frame())) is not None:
            tracer(frame, "line", None)

    def on_return(self, result: Any) -> None:
        if (tracer := self._by_frame.pop(frame := event_frame(), None)) is not None:
            tracer(frame, "return", result)


class _ShallowTracer(_Tracer):
    """Also stops a read that nears the recursion limit, because it would continue without a tracer from there."""

    def __init__(self, on_call: Callable[[FrameType, str, Any], Any], stop: Callable[[], None]) -> None:
        super().__init__(on_call)
        self._stop, self._depth = stop, 1

    # These repeat the lines of their base class, because `event_frame` counts the frames above it.

    def on_start(self, code: CodeType) -> None:
        self._depth += 1
        if not self._depth % _FRAMES_PER_PROBE and not has_headroom():
            self._stop()
        if (tracer := self._on_call(frame := event_frame(), "call", None)) is not None:
            self._by_frame[frame] = tracer
            report_lines(frame)

    def on_return(self, result: Any) -> None:
        self._depth -= 1
        if (tracer := self._by_frame.pop(frame := event_frame(), None)) is not None:
            tracer(frame, "return", result)


def _with_tracer(tracer: _Tracer, read: Callable[[], bytes]) -> bytes:
    try:
        return cast(bytes, run_with_hook(tracer, read, (), {}))
    finally:
        end_lines()


def find_writing_lines(instance: Any, method: str) -> WritingLines | None:
    """Return the places at which a method may write, or None if it has none."""
    reachable = [*reachable_code(type(instance), method)]
    # A library's method that merely has the name of a called one would keep the read traced.
    is_installed = bool(reachable) and is_library_file(reachable[0][0].co_filename)
    reachable = [each for each in reachable if is_installed or not is_library_file(each[0].co_filename)]
    steps = {id(code): [*steps_in(code)] for code, *_ in reachable}
    lines: dict[_Line, list[_Write]] = {}
    helpers: set[str] = set()  # the functions that have such lines, or call one that has
    for code, namespace, owners in 2 * reachable[::-1]:  # callees usually come first, and a second pass gets the others
        # A helper that is trusted may get a part of the state from another caller, so each call counts too.
        calls = (
            step
            for step in steps[id(code)]
            if step.opname.startswith("LOAD_") and type(step.argval) is str and step.argval in helpers
        )
        calling = {step.line for step in (*calls, *unknown_calls(code, namespace, owners))}
        for line, writes in _writes_in(code, steps[id(code)], calling, code is reachable[0][0]).items():
            known = lines.get(key := (_function_of(code), line), [])  # two lambdas may share a line
            lines[key] = [*{*known, *writes}]
            helpers.add(code.co_name)
    every_step = (step for each in steps.values() for step in each)
    looks_up = any(step.opname == "BINARY_SUBSCR" or step.argval in _LOOKUP_METHODS for step in every_step)
    return WritingLines(lines, [code for code, *_ in reachable]) if lines or looks_up else None


def _writes_in(code: CodeType, steps: list[Step], calling: set[int | None], is_read: bool) -> dict[int, list[_Write]]:
    """Return the lines that change a variable's value, or that pass a part of the state to the ``calling`` lines."""
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    # The read's own arguments are copies, and a comprehension's only parameter is its iterator.
    roots = parameters[:1] if is_read else [name for name in parameters if name.isidentifier()]
    origins: dict[str, Path] = {name: (name,) for name in (*roots, *{"self"} & {*code.co_freevars})}
    stores = Counter(step.argval for step in steps if step.opname in ("STORE_FAST", "STORE_DEREF"))
    fresh = fresh_variables(code, steps)
    lines: dict[int, list[_Write]] = {}
    for index, step in enumerate(steps):
        is_global = step.opname == "LOAD_GLOBAL" and _follow(steps, index)[2] is not None
        if step.line and (is_global or step.opname == "STORE_GLOBAL"):
            lines.setdefault(step.line, []).append(_Write((_GLOBAL,), True))
        if step.opname not in ("LOAD_FAST", "LOAD_DEREF") or not step.line:
            continue
        rest, end, is_store = _follow(steps, index)
        origin = origins.get(step.argval)
        called = next((each.argval for each in steps[index - 1 :: -1] if each.opname != "PUSH_NULL"), None)
        if is_store is None and type(called) is str and called in _CHANGING_FUNCTIONS | _STORING_FUNCTIONS:
            is_store = called in _STORING_FUNCTIONS
        if is_store is not None and (rest or step.argval not in fresh):
            # After ``row = self.rows.get(key, Row())``, the variable does not always hold a part of the state.
            starts = {(step.argval,), *([origin] if origin and _RESULT not in origin else [])}
            lines.setdefault(step.line, []).extend(_Write((*start, *rest), is_store) for start in starts)
        elif origin is not None:
            if steps[end].opname in ("STORE_FAST", "STORE_DEREF"):
                # After ``rows = sorted(rows)``, the variable may hold a copy.
                name = steps[end].argval
                origins.setdefault(name, (*origin, *rest, *[_RESULT] * (stores[name] > 1)))
            if any(each.line in calling for each in steps[index : end + 1]):
                lines.setdefault(step.line, [])
    return lines


def _follow(steps: list[Step], start: int) -> tuple[Path, int, bool | None]:
    """Follow a variable's value on the stack through lookups.

    Returns:
        The path from the variable to the last value; the index of the instruction that uses that; and
        `_Write.is_store` if that instruction changes it, or else None.
    """
    path: Path = ()
    above, index = 0, start
    while (index := index + 1) < len(steps):
        step = steps[index]
        name = step.opname
        if above == 0 and name == "LOAD_ATTR":
            path += (step.argval,)
        elif above == 0 and name == "LOAD_METHOD":
            end = _end_of_call(steps, index)
            if step.argval in _CHANGING_METHODS:  # an array's ``add`` changes nothing, but then its result is used
                return path, index, steps[end + 1].opname == "POP_TOP"
            if step.argval in LOOKUP_NAMES and step.argval not in ("get", "values", "items"):
                break  # its result is a new object
            path += {"get": (_ITEM,), "values": (), "items": ()}.get(step.argval, (_RESULT,))
            index = end
        elif above == 0 and name in ("GET_ITER", "FOR_ITER", "UNPACK_SEQUENCE"):
            path += (_ITEM,) * (name == "GET_ITER")
            if name == "UNPACK_SEQUENCE" and steps[index + step.argval].opname == "STORE_FAST":
                return path, index + step.argval, None  # as in ``for key, row in self.rows.items()``
        elif above == 1 and name == "BINARY_SUBSCR" and not _is_slice(steps[index - 1]):
            path, above = (*path, _ITEM), 0
        elif _is_store(step, steps[index + 1 : index + 2], above):
            return path, index, True
        elif above == 1 and name == "BINARY_OP" and "=" in step.argrepr:  # ``rows += more`` changes a list in place
            return path, index, False
        elif (above := above + step.effect) <= 0 or "JUMP" in name or name == "SWAP":
            break  # in ``counts[key] += 1``, a swap moves the key to where the container would be
    return path, min(index, len(steps) - 1), None


def _end_of_call(steps: list[Step], start: int) -> int:
    """Return the index of the instruction that calls the method which another has loaded."""
    above = 0
    for index in range(start, len(steps) - 1):
        if (above := above + steps[index].effect) <= 0:
            return index
    return start  # the effects of both branches of a conditional argument have been added up


def _is_slice(key: Step) -> bool:
    return key.opname == "BUILD_SLICE" or type(key.argval) is slice


def _is_store(step: Step, following: list[Step], above: int) -> bool:
    if step.opname == "COPY":  # that is how ``self.n += 1`` and ``rows[key] += 1`` begin
        expected = {(0, 1): "LOAD_ATTR", (1, 2): "COPY"}.get((above, step.argval))
        return any(each.opname == expected for each in following)
    depths = {"STORE_ATTR": 0, "DELETE_ATTR": 0, "STORE_SUBSCR": 1, "DELETE_SUBSCR": 1, "STORE_SLICE": 2}
    return depths.get(step.opname) == above


def _changed_by(write: _Write, variables: Any, instance: Any) -> list[Any]:
    """Return the object that a write changes, if that is known. A container's first item stands for the others."""
    if (part := variables.get(write.target[0])) is None:
        return []
    if _RESULT in write.target:  # nobody stores into a result that is then dropped
        return [instance] * write.is_store
    for name in write.target[1:]:
        if name != _ITEM:
            part = attributes_of(part).get(name)
        elif not isinstance(part, dict | list | tuple | deque):  # it may return a copy, as an array does for a mask
            return []
        elif not part:
            break
        else:
            part = next(iter(dict.values(part) if isinstance(part, dict) else part))
    kind: type = type(part)
    # A record that pickles itself may leave out a cache, which a read may fill.
    may_cache = part is not instance and pickles_itself(kind) and not is_of_library(kind)
    is_changed = issubclass(kind, _CONTAINERS) or (write.is_store and not may_cache)
    return [part] if is_changed and part is not None else []


def _handles_everything(code: CodeType) -> bool:
    """Return whether code has a ``finally`` block, or a handler that would catch `_Stopped`."""
    steps = [*steps_in(code)]
    for index in (index for index, step in enumerate(steps) if step.opname == "PUSH_EXC_INFO"):
        rest = takewhile(lambda each: each.opname.startswith(("LOAD_", "BUILD_TUPLE")), steps[index + 1 :])
        test = steps[index + 1 + len([*rest])]
        if test.opname not in ("CHECK_EXC_MATCH", "WITH_EXCEPT_START"):
            return True
    return "BaseException" in code.co_names
