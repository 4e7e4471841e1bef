"""Pickles asyncio's locks, queues, futures and tasks without the coroutines that wait for them.

A restored coroutine waits again by itself (rule W3 in `core.coroutines.machine`). Stored pickles refer
to this module's public functions by name.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from functools import partial
from itertools import zip_longest
from typing import Any

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop, Timer
from rayrdma.framework.core.coroutines.event_loop.origins import Origin
from rayrdma.framework.core.coroutines.event_loop.tasks import FinishedTask, Task, state_of
from rayrdma.framework.core.serde.references import Reference
from rayrdma.framework.core.serde.refusals import CannotKeep, is_tolerated, report_lost_part

PRIMITIVE_TYPES = asyncio.Lock, asyncio.Event, asyncio.Condition, asyncio.Semaphore, asyncio.Queue, asyncio.Barrier
LOOP_TYPES = asyncio.Future, ReplicatedLoop
"""The types from which references lead out of a state, to its event loop and its coroutines."""
AWAITABLE_TYPES = *PRIMITIVE_TYPES, *LOOP_TYPES, Reference
_WAITER_ATTRIBUTES = "_waiters", "_getters", "_putters"
_GATHER_ATTRIBUTES = "_children", "_cancel_requested"
_LOADING_LOOP: ContextVar[ReplicatedLoop] = ContextVar("the event loop of the state that is loaded")


class WithTasks:
    """A state together with the origins of its background tasks. Its pickle loads as the state alone.

    They share one pickle, so that a task's arguments remain parts of the state.
    """

    def __init__(self, value: Any, origins: list[tuple[Task, Origin]]) -> None:
        self.value, self.origins = value, origins

    def __reduce__(self) -> tuple[Any, ...]:
        return attach_origins, (self.value, self.origins)


@contextmanager
def loading_into(loop: ReplicatedLoop) -> Iterator[None]:
    """Give ``loop`` the futures and tasks that are unpickled in the ``with`` block."""
    token = _LOADING_LOOP.set(loop)
    try:
        yield
    finally:
        _LOADING_LOOP.reset(token)


def loading_loop() -> ReplicatedLoop:
    """Return the loop of `loading_into`. A copy that is only inspected gets a loop that never runs."""
    return ReplicatedLoop() if (loop := _LOADING_LOOP.get(None)) is None else loop


def attach_origins(value: Any, origins: list[tuple[Task, Origin]]) -> Any:
    """Give each task its origin, and return ``value``."""
    for task, origin in origins:
        state_of(task).origin = origin
    return value


def new_future(number: int, is_done: bool) -> asyncio.Future[Any]:
    """Return the task with this number, or a plain future if that is 0."""
    if not number:
        return asyncio.Future(loop=loading_loop())
    return FinishedTask(loading_loop(), number) if is_done else loading_loop().task_numbered(number)


def fill_future(future: Any, state: tuple[Any, ...]) -> None:
    """Give a future from `new_future` its outcome or its callbacks, the user's attributes, and its name.

    If a callback has context variables, those of each callback follow.
    """
    kind, content, attributes, name, *variables = state
    for attribute, value in attributes.items():
        setattr(future, attribute, value)
    if name is not None:
        future.set_name(name)
    if kind == "pending":
        for callback, values in zip_longest(content, variables, fillvalue=()):
            context = future.get_loop().context.copy()
            for variable, value in values:
                context.run(variable.set, value)
            future.add_done_callback(callback, context=context)
    else:
        {"result": future.set_result, "exception": future.set_exception, "cancelled": future.cancel}[kind](content)


def awaitable_reducer(kind: type) -> Callable[[Any], Any] | None:
    """Return the reducer for one of the `AWAITABLE_TYPES`, and None for any other type."""
    if issubclass(kind, ReplicatedLoop):
        return lambda loop: (loading_loop, ())
    if kind is Timer:
        return _refuse_timer
    if issubclass(kind, asyncio.Future):
        return _reduce_future
    return _reduce_primitive if issubclass(kind, PRIMITIVE_TYPES) else None


def _reduce_primitive(primitive: Any) -> Any:
    reduced = primitive.__reduce_ex__(4)
    if len(reduced) < 3 or type(reduced[2]) is not dict:
        return NotImplemented
    state = {name: value for name, value in reduced[2].items() if name != "_loop"}
    for name in filter(state.__contains__, _WAITER_ATTRIBUTES):
        state[name] = None if isinstance(primitive, asyncio.Lock | asyncio.Semaphore) else deque()
    return *reduced[:2], state, *reduced[3:]


def _reduce_future(future: Any) -> Any:
    if not isinstance(future.get_loop(), ReplicatedLoop):
        raise CannotKeep("it belongs to another event loop", "create it in an async method of the actor")
    number = future.number if isinstance(future, Task | FinishedTask) else 0
    if not (number or type(future) is asyncio.Future):
        if not type(future).__module__.startswith("asyncio."):
            raise CannotKeep("its class is derived from Future", "keep a plain Future in an object of your own")
        if not future.done():
            raise CannotKeep("it is an unfinished gather", "store the tasks, and gather them in the method that waits")
    variables = []
    for callback, context in () if future.done() else future._callbacks or ():
        if getattr(callback, "__qualname__", "") == "shield.<locals>._outer_done_callback":
            raise CannotKeep("it is an unfinished shield", "store the task, and shield it in the method that waits")
        if not is_waiter(callback):
            variables.append(_variables_of(callback, context))
        elif not future.get_loop().runs_waiters_again and has_callbacks(outer_future(callback)):
            raise CannotKeep("a shield or gather that nobody awaits depends on it", "await that inside a task")
    name = future.get_name() if number and future.get_name() != f"Task-{number}" else None
    state = *outcome_of(future), name, *(variables if any(variables) else ())
    return new_future, (number, future.done()), state, None, None, fill_future


def _refuse_timer(timer: Timer) -> Any:
    raise CannotKeep("it is the timer of a running timeout", "keep the timeout in a local variable")


def outcome_of(future: Any) -> tuple[str, Any, dict[str, Any]]:
    """Return a future's state; its result, exception or the user's callbacks; and the user's attributes on it."""
    attributes = {name: value for name, value in attributes_of(future).items() if name not in _GATHER_ATTRIBUTES}
    if not future.done():
        return "pending", [callback for callback, _ in future._callbacks or () if not is_waiter(callback)], attributes
    if future.cancelled():
        return "cancelled", future._cancel_message, attributes
    error = future.exception()
    return ("result", future.result(), attributes) if error is None else ("exception", error, attributes)


def attributes_of(future: asyncio.Future[Any]) -> dict[str, Any]:
    """Return a future's instance attributes. It has a dictionary for them, but no ``__dict__``."""
    state: Any = object.__getstate__(future)
    return (state[0] if type(state) is tuple else state) or {}


def outer_future(callback: Any) -> asyncio.Future[Any] | None:
    """Return the result of ``gather`` or ``shield`` if asyncio has added this callback to complete it."""
    names = getattr(getattr(callback, "__code__", None), "co_freevars", ())
    return callback.__closure__[names.index("outer")].cell_contents if "outer" in names else None


def has_callbacks(future: Any) -> bool:
    """Return whether a future has a callback, besides the one with which Python 3.14 maintains its call graph."""
    functions = (getattr(callback, "func", callback) for callback, _ in getattr(future, "_callbacks", None) or ())
    return any(getattr(function, "__name__", "") != "_discard_awaited_by" for function in functions)


def user_variables(context: Context, ambient: Context | None = None) -> dict[str, Any]:
    """Return the context variables that the user's code has set, apart from those in ``ambient``, by name."""
    # The names of rayrdma's own variables are phrases.
    found = ((variable, value) for variable, value in context.items() if not variable.name.startswith("the "))
    return {each.name: value for each, value in found if ambient is None or ambient.get(each, ...) is not value}


def _variables_of(callback: Any, context: Context) -> list[tuple[ContextVar[Any], Any]]:
    """Return the context variables to pickle with a future's callback."""
    if type(getattr(callback, "__self__", None)) in (set, list, dict, deque):  # such as ``tasks.discard``
        return []
    names = user_variables(context).keys() - {"decimal_context"}
    if not is_tolerated():
        return sorted((each for each in context.items() if each[0].name in names), key=lambda each: each[0].name)
    # The releases that dropped them have also accepted variables that cannot be pickled.
    for name in names:
        message = f"a future's callback will not see the context variable {name} after this restore"
        report_lost_part(message, message)
    return []


def is_waiter(callback: Any) -> bool:
    """Return whether asyncio has added a future's callback, to wake a coroutine that waits."""
    function = callback.func if isinstance(callback, partial) else callback
    owner = getattr(function, "__self__", None)
    if isinstance(owner, Task):
        return bool(function.__name__ != "cancel")
    return str(getattr(function, "__module__", "")).startswith("asyncio.") and not isinstance(owner, PRIMITIVE_TYPES)
