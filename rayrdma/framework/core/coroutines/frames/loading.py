"""Rebuilds a loop's coroutines, tasks and futures. Stored pickles refer to this module's public names.

Unpickling creates empty frames and parked tasks, and queues in `ReplicatedLoop.unlinked` the steps that complete them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context, ContextVar, Token
from decimal import setcontext
from functools import partial
from types import AsyncGeneratorType, CellType, FunctionType, MethodType
from typing import Any, NamedTuple
from weakref import WeakSet

from rayrdma.framework.core.coroutines.event_loop.loop import ReplicatedLoop
from rayrdma.framework.core.coroutines.event_loop.tasks import Task, state_of
from rayrdma.framework.core.coroutines.frames import layout
from rayrdma.framework.core.coroutines.frames.code_index import Definition
from rayrdma.framework.core.serde.awaitables import loading_loop
from rayrdma.model.errors import UsageError


class Wakeup(NamedTuple):
    """Stands for the callback with which asyncio resumes a task.

    Attributes:
        cancelling: the task's number of pending cancellations.
        cancel_message: the message of a cancellation that the task has yet to see, as one item; otherwise empty.
    """

    task: Task
    cancelling: int
    cancel_message: Sequence[Any]


def new_frame(definition: Definition) -> Any:
    """Return a coroutine or generator of some code, which is disabled until `link` (rule F4)."""
    if not layout.is_supported():
        raise UsageError("this Python cannot load stored coroutines; use the build of CPython that stored them")
    code = definition[0]
    function = new_function(definition, tuple(CellType() for _ in code.co_freevars))
    keywords = code.co_varnames[code.co_argcount :][: code.co_kwonlyargcount]
    owner = function(*[None] * code.co_argcount, **dict.fromkeys(keywords))
    layout.disable(owner)
    if type(owner) is AsyncGeneratorType:
        layout.set_finalizer(owner, loading_loop().finalize_generator)
        loading_loop().generators.add(owner)
    return owner


def fill_frame(owner: Any, state: tuple[Any, ...]) -> None:
    """Give a result of `new_frame` its names, and later the fields of a `layout.Frame`."""
    owner.__name__, owner.__qualname__, *fields = state
    loading_loop().unlinked.append(partial(layout.write_frame, owner, layout.Frame(*fields)))
    if type(owner) is not AsyncGeneratorType:  # its finalizer keeps such a generator from running in a closed loop
        loading_loop().loaded_frames.add(owner)


def new_function(definition: Definition, closure: tuple[CellType, ...]) -> FunctionType:
    """Return a function that shares these cells. cloudpickle would give it new ones."""
    return FunctionType(*definition, closure=closure)


def new_method(function: Callable[..., Any], instance: Any) -> MethodType:
    """Return a bound method."""
    return MethodType(function, instance)


def new_cell() -> CellType:
    """Return an empty cell."""
    return CellType()


def set_attributes(part: Any, attributes: dict[str, Any]) -> None:
    """Assign to some attributes."""
    for name, value in attributes.items():
        setattr(part, name, value)


def fill_exception(error: BaseException, state: tuple[Any, dict[str, Any]]) -> None:
    """Give an exception its pickled state, and its links to other exceptions."""
    if state[0]:
        error.__setstate__(state[0])
    for name, value in state[1].items():
        BaseException.__setattr__(error, name, value)


def resume_generator_step(generator: Any, is_closing: bool) -> Any:
    """Return the awaitable of an async generator's step that is in progress."""
    step = generator.aclose() if is_closing else generator.asend(None)
    layout.step_state(step).value = layout.ITERATING
    return step


def new_context() -> Context:
    """Return a context with the variables with which the actor's calls start."""
    return loading_loop().context.copy()


def fill_context(context: Context, variables: list[tuple[ContextVar[Any] | None, Any]]) -> None:
    """Set the user's variables in a context, later. None stands for the private variable of ``decimal``."""
    for variable, value in variables:
        loading_loop().unlinked.append(partial(context.run, setcontext if variable is None else variable.set, value))


def new_token(context: Context, variable: ContextVar[Any], old_value: Sequence[Any], is_used: bool) -> Token[Any]:
    """Return a token of a context that `fill_context` completes later.

    Args:
        old_value: what the token resets the variable to, as one item; empty if the token removes the variable.
    """
    undo = context.run(variable.set, *old_value) if old_value else None
    # An unused token without an old value leaves this None behind. Its variable is still set, so `link` replaces it.
    token = context.run(variable.set, None)
    if is_used:
        context.run(variable.reset, token)
    if undo is not None:
        context.run(variable.reset, undo)
    return token


def new_task(number: int, context: Context) -> Task:
    """Return the parked task with this number."""
    loop = loading_loop()
    return loop.tasks.get(number) or Task(loop, number, context)


def new_pending_future(cls: type[asyncio.Future[Any]]) -> asyncio.Future[Any]:
    """Return a future, without running the constructor of a subclass."""
    future = cls.__new__(cls)
    asyncio.Future.__init__(future, loop=loading_loop())
    return future


def fill_pending_future(future: Any, state: tuple[dict[str, Any], list[Any]]) -> None:
    """Give a future or a task its attributes, and later its callbacks."""
    attributes, callbacks = state
    set_attributes(future, attributes)
    loading_loop().unlinked.append(partial(_add_callbacks, future, callbacks))


def _add_callbacks(future: asyncio.Future[Any], callbacks: list[Any]) -> None:
    for entry in callbacks:
        if type(entry) is Wakeup:
            entry.task.continue_after(future, entry.cancelling, entry.cancel_message)
        else:
            future.add_done_callback(entry[0], context=entry[1])


def fill_loop(
    value: Any, _: object, semaphores: Any, tasks: Any, parked: Any, timers: Any, ready: Any, *_collected: Any
) -> Any:
    """Give the loading loop the rest of its content, and return the actor's instance.

    The pickle lists the abandoned async generators too. Once they are freed, the loop cleans them up.
    """
    loop = loading_loop()
    loop.semaphores = semaphores
    for handle in loop.ready:
        state_of(handle._callback.__self__).first_step = handle  # type: ignore[attr-defined]
    loop.ready.clear()
    for task, name, (own, state) in tasks:
        task.set_name(name)
        vars(state_of(task)).update(own, generators=WeakSet(own.get("generators", ())))
        fill_pending_future(task, state)
        loop.steps = max(loop.steps, task.last_step)
    loop.tasks = {task.number: task for task, _, _ in tasks}
    loop.parked = {task.number: task for task in parked}
    loop.replace_timers(timers)
    for entry in ready:
        if type(entry) is Wakeup:
            loop.unlinked.append(partial(entry.task.continue_after, None, entry.cancelling, entry.cancel_message))
        else:
            loop.unlinked.append(partial(loop.ready.append, entry))
    return value


def link(loop: ReplicatedLoop) -> None:
    """Complete the coroutines that were loaded into a running loop. This runs none of their code."""
    for step in loop.unlinked:
        step()
