"""Compares a live actor with its restored copy: the state, the coroutines' frames, the timers and the waiters.

Unlike `core.serde.digest`, this comparison covers aliases: a coroutine's variable that refers to a part
of the state differs from one that refers to an equal copy. Each mutable part gets a *label*, which hashes the path on
which it was first reached. Whatever cannot be inspected counts as different.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from array import array
from collections import defaultdict, deque
from collections.abc import Iterator, KeysView
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Context as DecimalContext
from decimal import Decimal
from hashlib import blake2b
from marshal import dumps
from operator import itemgetter
from types import BuiltinFunctionType, CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple
from uuid import UUID

from rayrdma.framework.core.coroutines.call_table import CallOrigin
from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop, Timer
from rayrdma.framework.core.coroutines.event_loop.tasks import FinishedTask, Task, state_of
from rayrdma.framework.core.coroutines.frames.code_index import code_hash
from rayrdma.framework.core.coroutines.frames.contents import frame_content
from rayrdma.framework.core.coroutines.frames.liveness import FRAME_ATTRIBUTES
from rayrdma.framework.core.serde.awaitables import (
    PRIMITIVE_TYPES,
    attributes_of,
    has_callbacks,
    is_waiter,
    outcome_of,
    outer_future,
    user_variables,
)
from rayrdma.framework.core.serde.decimal_settings import settings_of
from rayrdma.framework.core.serde.digest import MARSHAL_TYPES, MARSHAL_VERSION, decompose_part, digest
from rayrdma.framework.core.serde.extra_attributes import may_omit_attributes
from rayrdma.framework.core.serde.plain_data import is_of_library
from rayrdma.framework.core.serde.python_versions import as_in_oldest_python
from rayrdma.framework.core.serde.references import Reference

MAX_QUICK_COST, PART_COST = 50_000, 20
"""The work up to which callers can wait for a comparison. A value costs 1, and a container or instance this much."""
BYTES_PER_VALUE = 64
"""How much of a buffer costs as much as one value."""
_IMMUTABLE_TYPES = (
    *(tuple, frozenset, range, date, time, timedelta, tzinfo, Decimal, UUID),
    *(type, ModuleType, CodeType, FunctionType, MethodType, BuiltinFunctionType),
)
"""The types whose instances are compared by content alone, because sharing one has no consequences."""
_WRAPPER_TYPE_NAMES = (
    *("FutureIter", "TaskStepMethWrapper", "coroutine_wrapper", "async_generator_asend", "async_generator_athrow"),
)
"""The interpreter's wrappers around futures, tasks and coroutines. Only the garbage collector sees into them."""


class Fingerprint(NamedTuple):
    """Hashes of everything on which an actor's future depends. None stands for something that cannot be inspected.

    Attributes:
        state: covers the instance with its waiters, the timers that belong to no task, and the ready callbacks.
        tasks: covers each task, by number.
    """

    state: bytes | None
    tasks: dict[int, bytes | None]

    def differing_tasks(self, other: Fingerprint) -> set[int]:
        """Return the numbers of this fingerprint's tasks that the other lacks, or has in another condition."""
        return {number for number, own in self.tasks.items() if own is None or own != other.tasks.get(number)}

    def matches(self, other: Fingerprint) -> bool:
        """Return whether both actors will behave the same."""
        return self == other and self.state is not None and None not in self.tasks.values()


def fingerprint(value: Any, loop: ReplicatedLoop) -> Fingerprint:
    """Return the fingerprint of an instance and its event loop."""
    walker = _Walker(loop)
    hashes = {number: walker.walk(content, number) for number, content in _contents(value, loop)}
    for number, task in loop.tasks.items():
        # An async generator that the task has abandoned has yet to clean up, so a copy needs it too.
        abandoned = sum(id(each) not in walker.opened_ids for each in state_of(task).open_generators())
        if abandoned and (hashed := hashes[number]):
            hashes[number] = hashed + b"%d" % abandoned
    hashes |= dict.fromkeys(loop.stopped)
    return Fingerprint(hashes.pop(0), hashes)


def tasks_holding(parts: list[Any], value: Any, loop: ReplicatedLoop) -> set[int]:
    """Return the numbers of the tasks that refer to a mutable value inside ``parts``, which the state has given up."""
    walker, numbers = _Walker(loop), set()
    contents = dict(_contents(value, loop))
    walker.walk(contents.pop(0), 0)
    given_up = _Walker(loop)
    given_up.walk(parts, 0)
    unreached = given_up.opened_ids - walker.opened_ids
    for number, content in contents.items():
        walker.walk(content, number)
        if not unreached.isdisjoint(walker.opened_ids):
            numbers.add(number)
            unreached -= walker.opened_ids
    return numbers


def is_quick_to_compare(value: Any, loop: ReplicatedLoop) -> bool:
    """Return whether a `fingerprint` would cost at most `MAX_QUICK_COST`. Counting stops at that limit."""
    walker, budget = _Walker(loop), MAX_QUICK_COST
    for _, content in _contents(value, loop):
        budget = walker.deduct_cost(content, budget)
        if budget < 0:
            return False
    return True


def _contents(value: Any, loop: ReplicatedLoop) -> Iterator[tuple[int, list[Any]]]:
    """Yield what `Fingerprint.state` covers, with the number 0, and then each task's number and content."""
    timers = defaultdict(list)
    for _, timer in sorted(loop.timers.items()):
        timers[timer.owner if timer.owner in loop.tasks else 0].append(timer)
    yield 0, [value, timers[0], len(loop.collected), *loop.ready]
    for number, task in sorted(loop.tasks.items()):
        yield number, _task_content(task, timers[number])


def _task_content(task: Any, timers: list[Timer]) -> list[Any]:
    flags = task.get_name(), task.cancelling(), task._must_cancel, task.restarts, task.is_doomed, task.gate is None
    # The flags of a decimal context record which operations this replica has executed, reads included.
    named = user_variables(task.context).items()
    values = ((name, settings_of(value) if type(value) is DecimalContext else value) for name, value in named)
    variables = sorted(values, key=itemgetter(0))
    return [*flags, task.coroutine, task._fut_waiter, live_callbacks(task), timers, attributes_of(task), *variables]


def live_callbacks(future: Any) -> list[Any]:
    """Return a future's callbacks, except that of a ``gather`` whose result nothing waits for."""
    pairs = ((callback, outer_future(callback)) for callback, _ in future._callbacks or ())
    return [callback for callback, outer in pairs if outer is None or has_callbacks(outer) or not is_waiter(callback)]


class _Walker:
    """Hashes the parts of one actor. A part that an earlier walk has covered contributes only its label."""

    def __init__(self, loop: Any) -> None:
        # A future that a task waits for is labelled by that task, so that one missing waiter shifts no other label.
        waited = ((task._fut_waiter, number) for number, task in sorted(loop.tasks.items()))
        self._labels = {id(future): hash((number, -1)) for future, number in waited}
        self._opened: dict[int, Any] = {}  # also keeps temporary parts alive, so that their ids stay unique
        numpy = sys.modules.get("numpy")
        self._immutable = *_IMMUTABLE_TYPES, *((numpy.dtype, numpy.generic) if numpy else ())
        self._array_type: Any = numpy.ndarray if numpy else None

    @property
    def opened_ids(self) -> KeysView[int]:
        """The ids of the mutable parts that the walks so far have covered."""
        return self._opened.keys()

    def walk(self, root: list[Any], label: int) -> bytes | None:
        hashed, found = blake2b(digest_size=16), [(root, label)]
        try:
            for part, label in found:  # breadth-first: the loop appends to the list
                tag, content = self._open(part, is_state=found[0][1] == 0)
                if not MARSHAL_TYPES.issuperset(map(type, content)):
                    content = [self._refer(each, hash((label, index)), found) for index, each in enumerate(content)]
                hashed.update(dumps((tag, [*content]), MARSHAL_VERSION))
        except Exception:
            return None
        return hashed.digest()

    def deduct_cost(self, root: list[Any], budget: int) -> int:
        """Return what a `walk` would leave of a budget, or a negative number if the budget is too small."""
        found = [(root, 0)]
        with suppress(Exception):  # the walk ends at the same part
            for part, _ in found:  # the loop appends to the list
                if self._opening_cost(part) > budget:
                    return -1
                content = self._open(part, is_state=True)[1]
                if (budget := budget - len(content)) < PART_COST * len(found):
                    return -1
                for each in () if MARSHAL_TYPES.issuperset(map(type, content)) else content:
                    self._refer(each, 0, found)
                    if budget < PART_COST * len(found):
                        return -1
        return budget - PART_COST * len(found)

    def _opening_cost(self, part: Any) -> int:
        """Return the cost of the copy that `_open` makes of a container's or a buffer's content."""
        if type(part) is self._array_type:
            return int(part.nbytes) // BYTES_PER_VALUE
        if isinstance(part, bytearray | array):
            return memoryview(part).nbytes // BYTES_PER_VALUE
        return len(part) if isinstance(part, dict | list | set | frozenset | deque) else 0

    def _refer(self, part: Any, label: int, found: list[tuple[Any, int]]) -> Any:
        if type(part) in MARSHAL_TYPES:
            return part
        if type(part) is Task and not part.done():
            return "task", part.number
        if isinstance(part, self._immutable):
            found.append((part, label))
            return ...
        label = self._labels.setdefault(id(part), label)
        if id(part) not in self._opened:
            self._opened[id(part)] = part
            found.append((part, label))
        return (label,)

    def _open(self, part: Any, is_state: bool) -> tuple[str, Any]:
        kind: Any = type(part)
        if kind in (list, tuple, dict):
            return decompose_part(part)
        if kind in FRAME_ATTRIBUTES:
            return "frame", frame_content(part)
        if kind.__name__ in _WRAPPER_TYPE_NAMES:
            return kind.__name__, gc.get_referents(part)
        if kind is FunctionType:
            return "function", [part.__code__, *(part.__closure__ or ()), part.__defaults__, part.__kwdefaults__]
        if kind is CodeType:
            return "code", [part.co_firstlineno, code_hash(part)]  # after an upgrade, only a constant may differ
        if kind is CellType:
            return "cell", gc.get_referents(part)
        if isinstance(part, ReplicatedLoop | CallOrigin):
            return kind.__name__, []
        if isinstance(part, (asyncio.Future, asyncio.Handle, *PRIMITIVE_TYPES)):
            return _open_awaitable(part)
        tag, content = decompose_part(part)
        if isinstance(part, Reference):
            return tag, [*content, *(waiter for waiter in part.waiters if not waiter.done())]
        if tag == "set":
            others = sorted((each for each in content if type(each) not in MARSHAL_TYPES), key=_set_order)
            return tag, [*(each for each in content if type(each) in MARSHAL_TYPES), *others]
        if kind is self._array_type and not is_state and type(part.base) is kind:  # a view is an alias too
            return tag, [*content, part.base]
        # A coroutine that runs again does not repeat its changes to what the user's ``__reduce__`` omits.
        if not (is_state or isinstance(part, type) or is_of_library(kind)) and may_omit_attributes(kind):
            return tag, [*content, vars(part)]
        return tag, content


def _open_awaitable(part: Any) -> tuple[str, list[Any]]:
    if isinstance(part, asyncio.Handle):
        deadline = (part.when(), part.number) if isinstance(part, Timer) else ()
        return "handle", [*deadline, part.cancelled(), part._callback, part._args]  # type: ignore[attr-defined]
    if isinstance(part, asyncio.Future):
        if part.done():
            return "done", [part.number if isinstance(part, Task | FinishedTask) else 0, *outcome_of(part)]
        return type(part).__name__, [live_callbacks(part), *attributes_of(part).items()]
    # Both the link to the loop and an empty list of waiters are created on first use.
    state = part.__getstate__()
    if type(state) is not dict:
        return type(part).__name__, [state]
    state = as_in_oldest_python(part, (None, (), state))[2]
    unused = ("_loop",) if state.get("_waiters") else ("_loop", "_waiters")
    return type(part).__name__, [item for item in state.items() if item[0] not in unused]


def _set_order(element: Any) -> int:
    return element.number if isinstance(element, Task | FinishedTask) else digest(element)
