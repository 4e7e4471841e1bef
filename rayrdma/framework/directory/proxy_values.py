"""Carries arguments and results between a proxy and its callers in rayrdma's pickles instead of Ray's.

Ray pickles an Enum member by its value and a named tuple by position, which mean something else in another release of
the user's code. The proxy itself keeps the release of the job that has started it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any

from rayrdma.framework.caller.remote.relay_actor import LoadsAsResult
from rayrdma.framework.caller.sessions.object_arguments import Arguments
from rayrdma.framework.core.serde.array_arguments import ARGUMENT_REDUCERS
from rayrdma.framework.core.serde.calls import error_in, may_import, unpack
from rayrdma.framework.core.serde.references import IS_NEW_CALL, ray_reducer
from rayrdma.framework.core.serde.script_classes import UPDATE_RECEIVER, Misfit
from rayrdma.framework.core.serde.values import MSGPACK_TYPES, dump, load_received
from rayrdma.model.errors import UsageError

_references: ContextVar[list[Any]] = ContextVar("the references of the argument that is loaded")


class PackedArgument:
    """An argument on its way to a proxy.

    Attributes:
        references: its ObjectRefs and actor handles. Ray must pickle those, and the caller must not wait for them.
    """

    def __init__(self, value: Any) -> None:
        self.references: list[Any] = []
        self.data = dump(value, "an argument", reducers=_SettingAside(self.references))

    def load(self) -> Any:
        """Return the argument. Raise AttributeError if the proxy's classes cannot hold it."""
        tokens = _references.set(self.references), IS_NEW_CALL.set(True)
        try:
            return load_received(self.data, object)  # unlike a caller, an actor drops no field
        except Misfit as error:
            reason = str(error).replace(UPDATE_RECEIVER, "use rayrdma.get_actor, because a proxy is never upgraded")
            raise AttributeError(f"the call was not executed, because {reason}") from None
        finally:
            _references.reset(tokens[0])
            IS_NEW_CALL.reset(tokens[1])


class _SettingAside(dict[type, Callable[[Any], Any] | None]):
    """The reducers of arguments, except that references go to a list."""

    def __init__(self, references: list[Any]) -> None:
        self._references = references

    def __missing__(self, kind: type) -> Callable[[Any], Any] | None:
        return self._set_aside if ray_reducer(kind) else ARGUMENT_REDUCERS[kind]

    def _set_aside(self, reference: Any) -> Any:
        self._references.append(reference)
        return _reference_at, (len(self._references) - 1,)


def _reference_at(index: int) -> Any:
    return _references.get()[index]


def packing_arguments(invoke: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap Ray's submission of a call to a proxy. This is the ``__ray_invocation_decorator__`` of its methods."""
    return lambda args, kwargs: invoke(*_converted(args, kwargs, _pack))


def load_arguments(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments:
    """Undo `packing_arguments`."""
    return _converted(args, kwargs, lambda value: value.load() if type(value) is PackedArgument else value)


def _converted(args: tuple[Any, ...], kwargs: dict[str, Any], convert: Callable[[Any], Any]) -> Arguments:
    return (*map(convert, args),), {name: convert(value) for name, value in kwargs.items()}


def _pack(value: Any) -> Any:
    # Ray resolves an argument that is itself an ObjectRef.
    if type(value) not in MSGPACK_TYPES and not ray_reducer(type(value)):
        with suppress(UsageError):  # Ray pickles it, or reports why it cannot
            return PackedArgument(value)
    return value


class PackedResult(LoadsAsResult):
    """A result that only the caller unpacks. Ray iterates over it if the call has ``num_returns``."""

    def __init__(self, packed: bytes) -> None:
        super().__init__(packed, 0, 1)
        self._packed = packed

    def __len__(self) -> int:
        return len(unpack(self._packed))

    def __iter__(self) -> Iterator[LoadsAsResult]:
        count = len(self)
        return (LoadsAsResult(self._packed, index, count) for index in range(count))


def keep_packed(answer: bytes) -> Any:
    """Do what `unpack` does, but return a `PackedResult` for a result that may depend on the user's classes."""
    return PackedResult(bytes(answer)) if may_import(answer) and not error_in(answer) else unpack(answer)
