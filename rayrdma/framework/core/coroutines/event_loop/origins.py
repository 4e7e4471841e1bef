"""The origin of a task: the call that created its coroutine, from which it can be started again."""

from __future__ import annotations

import gc
import inspect
from collections.abc import Coroutine
from dataclasses import dataclass
from types import CoroutineType, FunctionType, MethodType
from typing import Any


class TheActor:
    """Stands for the actor's instance in a stored `Origin`, because an upgrade may replace that instance."""


@dataclass(frozen=True)
class OwnMethod:
    """Stands for a bound method of the actor in a stored `Origin`."""

    name: str


def name_of(method: MethodType) -> str | None:
    """Return the name under which a bound method can be found again, or None if there is none.

    That differs from ``__name__`` if the name is mangled, or if a decorator has not kept it.
    """
    cls, code = type(method.__self__), getattr(method.__func__, "__code__", None)
    if getattr(getattr(cls, method.__name__, None), "__code__", ()) == code:
        return method.__name__
    members = {name: each for base in reversed(cls.__mro__) for name, each in vars(base).items()}
    # Loading a class again replaces its functions, so the same code suffices if it is unambiguous.
    alike = [name for name, each in members.items() if type(each) is FunctionType and each.__code__ == code]
    same = [name for name in alike if members[name] is method.__func__ or len(alike) == 1]
    return same[0] if same else None


@dataclass(frozen=True)
class Origin:
    """A call of a coroutine function. Stored pickles refer to this class by name.

    Attributes:
        function: the function, or the name of a method of the first argument. A name resolves to the upgraded code.
        args, kwargs: the arguments. A coroutine among them is represented by its own origin.
    """

    function: Any
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    def start(self) -> Coroutine[Any, Any, Any]:
        """Return a new coroutine."""
        args = [each.start() if type(each) is Origin else each for each in self.args]
        kwargs = {name: each.start() if type(each) is Origin else each for name, each in self.kwargs.items()}
        function = getattr(type(args[0]), self.function) if isinstance(self.function, str) else self.function
        return function(*args, **kwargs)  # type: ignore[no-any-return]

    def substituted(self, old: object, new: object) -> Origin:
        """Return this origin with ``new`` in place of each argument that is ``old``."""

        def substitute(each: Any) -> Any:
            if type(each) is MethodType and each.__self__ is old and (name := name_of(each)):
                return OwnMethod(name)
            if type(each) is OwnMethod:
                return getattr(new, each.name)
            return new if each is old else each.substituted(old, new) if type(each) is Origin else each

        kwargs = {name: substitute(each) for name, each in self.kwargs.items()}
        return Origin(self.function, (*map(substitute, self.args),), kwargs)

    @property
    def has_nested_function(self) -> bool:
        """Whether it calls a function that was defined inside another, and that an upgrade therefore cannot replace."""
        inner = (each for each in (*self.args, *self.kwargs.values()) if type(each) is Origin)
        is_nested = "<locals>" in getattr(self.function, "__qualname__", "")
        return is_nested or any(each.has_nested_function for each in inner)


def origin_of(coroutine: object) -> Origin | None:
    """Return the origin of a coroutine, or None if it has already started or was not written with ``async def``."""
    if type(coroutine) is not CoroutineType or inspect.getcoroutinestate(coroutine) != inspect.CORO_CREATED:
        return None
    code = coroutine.cr_code
    functions = (each for each in gc.get_referents(coroutine) if type(each) is FunctionType and each.__code__ is code)
    if (function := next(functions, None)) is None:
        return None
    values, names = coroutine.cr_frame.f_locals, iter(code.co_varnames)  # type: ignore[union-attr]
    args = [values[next(names)] for _ in range(code.co_argcount)]
    kwargs = {name: values[name] for name in (next(names) for _ in range(code.co_kwonlyargcount))}
    if code.co_flags & inspect.CO_VARARGS:
        args += values[next(names)]
    if code.co_flags & inspect.CO_VARKEYWORDS:
        kwargs |= values[next(names)]
    method = (
        name_of(MethodType(function, args[0])) if args and "." in code.co_qualname and args[0] is not None else None
    )
    is_method = method is not None and getattr(type(args[0]), method) is function
    kwargs = {name: _or_origin(each) for name, each in kwargs.items()}
    return Origin(method if is_method else function, (*map(_or_origin, args),), kwargs)


def _or_origin(argument: object) -> object:
    return origin_of(argument) or argument
