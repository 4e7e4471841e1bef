"""`step`, the decorator, and `Step`, which decides from its caller's context how a call runs."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine
from functools import update_wrapper
from importlib import import_module
from typing import Any, Generic, ParamSpec, TypeVar, overload
from weakref import WeakKeyDictionary

import ray

from rayrdma.framework.core.consensus.interface import READ_MOMENT
from rayrdma.framework.core.serde.definitions import is_by_value
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.context import command_context, current_context, in_replicated_method
from rayrdma.framework.core.state_machine.outbox_records import STEP_PREFIX, OutsideCall, Receiver
from rayrdma.framework.determinism.finalizers import collector
from rayrdma.framework.outside.calls import add_call
from rayrdma.framework.steps.blocking import call_blocking, stepping_machine
from rayrdma.model.errors import UsageError

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

REPLACEMENTS: dict[tuple[str, str], Callable[..., Any]] = {}
"""What runs instead of some steps in a simulated cluster, by their modules and names."""
_FUNCTION_ATTRIBUTES = "__code__", "__defaults__", "__kwdefaults__"
"""With these, `inspect` and the decorators that use it recognize an async step."""
_pickled_steps: WeakKeyDictionary[Any, bytes] = WeakKeyDictionary()


class Step(Generic[P, R_co]):
    """A function with ``@rayrdma.step``. Call it as before, or start it with `remote`."""

    __name__: str
    __wrapped__: Callable[P, R_co]

    def __init__(self, function: Callable[P, R_co]) -> None:
        update_wrapper(self, function, ("__module__", "__name__", "__qualname__", "__doc__"), ())

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Run the step. In a replicated method, a ``def`` step blocks the actor, and an awaited one does not."""
        if collector.is_running:
            raise UsageError(
                f"the step {self.__name__} was not run, because the garbage collector called it, perhaps for a copy of "
                "the actor; close the generator or the object in the method, as with contextlib.closing"
            )
        result: Any
        if inspect.iscoroutinefunction(self.__wrapped__):
            result = awaited_step(self, args, kwargs)
            result.__name__ = result.__qualname__ = self.__name__
        elif in_replicated_method():
            result = call_blocking(self, args, kwargs)
        else:
            result = function_of(self)(*args, **kwargs)
        return result  # type: ignore[no-any-return]

    @overload
    def remote(self: Step[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs) -> ray.ObjectRef[R]: ...
    @overload
    def remote(self: Step[P, R], /, *args: P.args, **kwargs: P.kwargs) -> ray.ObjectRef[R]: ...
    def remote(self, /, *args: Any, **kwargs: Any) -> Any:
        """Start the step without blocking the actor, and return a reference to await. Elsewhere it is a Ray task."""
        if command_context("a step's .remote()") is None:
            return _STEP_TASK.remote(self, *args, **kwargs)
        stepping_machine(self.__name__)
        if self not in _pickled_steps:
            _pickled_steps[self] = dump(self, f"the step {self.__name__}")
        receiver = Receiver(STEP_PREFIX + self.__name__, plain=True)
        return add_call(OutsideCall(receiver, callee=_pickled_steps[self], is_retried=True), args, kwargs, 1)

    def __repr__(self) -> str:
        return f"<step {self.__name__}>"

    def __reduce_ex__(self, protocol: Any) -> Any:
        return (find_step, (self.__module__, self.__name__)) if is_exported(self) else super().__reduce_ex__(protocol)

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"__doc__": None}  # an edited docstring is no new version of a script


for _name in _FUNCTION_ATTRIBUTES:
    setattr(Step, _name, property(lambda self, name=_name: getattr(self.__wrapped__, name)))  # type: ignore[misc]


def step(function: Callable[P, R]) -> Step[P, R]:
    """Mark a module-level function that does I/O, so that a replicated method can call it. Use as ``@rayrdma.step``.

    The step runs once, and its result or exception is logged. Other replicas and restores take that from the log. It
    runs again only if a failure comes before its result is logged. Its arguments and its result are copies.

    Raises:
        UsageError: the function is a method, a nested function, a lambda or a generator.
    """
    if isinstance(function, Step):
        return function
    name = getattr(function, "__qualname__", None)
    if isinstance(function, type) or not isinstance(name, str):
        raise UsageError(f"@rayrdma.step takes a function, not a {type(function).__name__}; put it directly on a def")
    if not name.isidentifier():
        raise UsageError(
            f"{name} cannot be a step, because a method or a closure could change the actor's state; define it with "
            "def at the top level of a module, and pass it the values that it needs"
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(f"the generator {name} cannot be a step, which has one result; make it return a list")
    return Step(function)


def without_decorators(value: Any) -> Any:
    """Return the step inside further decorators, such as one that retries it. Return any other value as it is."""
    inner = inspect.unwrap(value, stop=lambda each: isinstance(each, Step))
    return inner if isinstance(inner, Step) else value


def find_step(module: str, name: str) -> Any:
    """Return the step of this name. Stored pickles name this function."""
    found = getattr(import_module(module), name, None)
    if found is None:
        raise AttributeError(f"this version lacks the step {module}.{name}; keep it as an alias while it is in use")
    return without_decorators(found)


def is_exported(step: Step[..., Any]) -> bool:
    """Return whether `find_step` finds a step in other processes. That of a script is pickled with its code instead."""
    module = sys.modules.get(step.__module__)
    if module is None or step.__module__ == "__main__" or is_by_value(module):
        return False
    return without_decorators(getattr(module, step.__name__, None)) is step


def function_of(step: Step[..., Any]) -> Callable[..., Any]:
    """Return the function that does a step's work."""
    return REPLACEMENTS.get((step.__module__, step.__name__), step.__wrapped__)


async def awaited_step(step: Step[..., Any], args: Any, kwargs: Any) -> Any:
    """Run an async step. Stored frames name this function and its globals."""
    # This is decided only now, because a constructor creates tasks that start in the actor.
    if not is_in_command():
        result = function_of(step)(*args, **kwargs)
        return await result if inspect.isawaitable(result) else result  # a replacement need not be async
    ref = step.remote(*args, **kwargs)
    del step, args, kwargs  # the outbox has copies
    try:
        return await ref
    except asyncio.CancelledError:
        ray.cancel(ref)
        raise


def is_in_command() -> bool:
    """Return whether a replicated method is running that is not a read."""
    context = current_context(None)
    return context is not None and context.moment is not READ_MOMENT


def _run_as_task(_step: Step[..., Any], *args: Any, **kwargs: Any) -> Any:
    result = _step(*args, **kwargs)
    return asyncio.run(result) if inspect.iscoroutine(result) else result


_STEP_TASK: Any = ray.remote(num_cpus=0)(_run_as_task)
