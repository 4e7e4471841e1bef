"""What all ready-made objects have: small classes over `replicated`, whose state outlives the processes that hold it.

Each is got by its name, or made if there is none; without a name it is a new one. A name is one of the job's
namespace, or of another one that is given. It can be sent to any process, and lasts until it is stopped.

What happens in a call that waits, as `jobs.get()`:
1. A command takes an item, if there is one.
2. If not, the replica that leads holds the next one until there is an item: see `rayrdma.replication.waits`.
3. It carries out one of those commands for each item, in their order, and answers with the item. Who is dead or has
   given up by then is passed over; who gives up just then gives the item back.
"""

from __future__ import annotations

import contextlib
import inspect
import math
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from threading import TIMEOUT_MAX
from typing import Any, ClassVar, TypedDict, Unpack

import ray
from ray.exceptions import GetTimeoutError, RayActorError

from rayrdma.actors.objects.log_client import SessionExpired, result
from rayrdma.actors.objects.pooling import DEFAULT
from rayrdma.actors.objects.renewals import Renewals, renewals_of
from rayrdma.actors.objects.replicated import OWN_PROCESSES, Handle, either_or, replicated
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.copies import dump
from rayrdma.replication.machine import expect_no_step
from rayrdma.replication.packing import pack
from rayrdma.replication.waits import WaitCall, digest_of

GLANCE = 1.0
"""Seconds that `repr` waits for the state."""
NOT_YET = digest_of(dump(False, "the answer"))
"""What those who wait have seen."""


class Options(TypedDict, total=False):
    """What all of them take by keyword, as `rayrdma.replicated` does.

    They share the pool ``default``, unless one of the last five, or ``shares=None``, says processes of their own.
    """

    shares: str | None
    ttl: float | None
    replicas: int
    memories: int
    machines: int | None
    resources: Mapping[str, float] | None
    labels: Mapping[str, str] | None


class ReadyMade:
    """One of them.

    Attributes:
        _replicated: the class of its state, whose methods are its commands.
        _messages: for each method that can get messages, what makes a command and its arguments of a call.
    """

    _replicated: ClassVar[type]
    _messages: ClassVar[Mapping[str, Callable[..., tuple[Any, ...]]]] = {}

    def __init__(
        self,
        name: str | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        self._make(name, namespace, storage_path, options)

    def _make(
        self, name: str | None, namespace: str | None, storage_path: str | Path | None, options: Options, *args: Any
    ) -> None:
        """Get it, or make it; ``args`` are those of the state."""
        if unknown := sorted(options.keys() - Options.__optional_keys__):
            raise TypeError(f"{type(self).__name__}() got an unexpected keyword argument {unknown[0]!r}")
        if own := [option for option in OWN_PROCESSES if option in options]:
            if options.get("shares") is not None:
                raise either_or(own[0])
        else:
            options = {"shares": DEFAULT} | options
        made = replicated(storage_path=storage_path, **options)(self._replicated)
        made.label, made.ready_made = f"{type(self).__name__}({', '.join(map(repr, args))})", True
        if name is not None:
            made = made.options(name=name, get_if_exists=True, namespace=namespace)
        self._actor: Handle = made.remote(*args)

    def __repr__(self) -> str:
        state = self._shown()
        return f"<rayrdma.{type(self).__name__} at {self._actor._info.name!r}{state and ': '}{state}>"

    def _shown(self) -> str:
        try:
            return self._state()
        except Exception:  # it was stopped, for one; a debugger that shows it is not to fail
            return "no answer"

    def _state(self) -> str:
        """What `repr` says of its state."""
        return ""

    def _glance(self, method: str) -> Any:
        """Call a method, but wait for a moment only."""
        return getattr(self._actor, method).options(timeout=GLANCE)()

    def _ask(self, method: str, *args: Any) -> Any:
        return getattr(self._actor, method)(*args)

    def _as_message(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...]]:
        """The method of the state that a message to one of this object's goes to, with its arguments."""
        if method not in self._messages:
            able = ", ".join(self._messages) or "none"
            raise UsageError(
                f"{type(self).__name__}.{method} is not for send or together; of its methods these are: {able}"
            )
        command, *arguments = self._messages[method](*args, **kwargs)
        return getattr(self._actor, command), tuple(arguments)

    def _renew(self, holder: str, seconds: float) -> bool:
        """Say that a holder lives: whether it has lost what it held."""
        if self._actor._info.callers is None and not ray.is_initialized():
            return True
        try:
            return not self._ask("renew", holder, seconds)
        except (RayActorError, EnvironmentProblem):  # the object was stopped
            return True
        except SessionExpired:  # it may have been renewed, and will be again
            return False

    def _call_when(self, event: WaitCall, until: float, method: str, *args: Any) -> Any:
        """Call a method as soon as something happens, or else at a time: what it returns."""
        expect_no_step("wait for another object")

        def call(home: Handle) -> Any:
            info = home._info
            if info.callers is None:
                with contextlib.suppress(GetTimeoutError):
                    info.wait(event, self._sooner(until) - time.monotonic())
                return self._ask(method, *args)
            with info.callers.one() as caller:
                arguments, at = info.spec.pack(args, {}), self._sooner(until)
                return result(caller.command(method + info.address, arguments, event=info.addressed(event), until=at))

        return self._actor._anywhere(call)

    def _sooner(self, until: float) -> float:
        """When who waits has to call at the latest: the object must not expire meanwhile."""
        ttl = self._actor._info.spec.ttl
        return min(until, time.monotonic() + ttl / 3) if ttl else until

    def _hold(self, holder: str, seconds: float) -> Renewals:
        """Renew what a holder has from now on, and return what does so."""
        renewals = renewals_of(self._actor._info.spec.birth, self._replicated)
        renewals.begin(holder, seconds, self._renew)
        return renewals

    def stop(self) -> None:
        """End it, for everybody."""
        self._actor.stop()


def as_call(method: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """A call without its `functools.partial`; if it is one of a ready-made object, as a call of that one's state."""
    if isinstance(method, partial):
        method, args, kwargs = method.func, method.args + args, method.keywords | kwargs
    if inspect.ismethod(method) and isinstance(method.__self__, ReadyMade):
        return *method.__self__._as_message(method.__name__, args, kwargs), {}
    return method, args, kwargs


def until_true(method: str, *args: Any, in_turn: bool = True) -> WaitCall:
    """For who waits until a method that only reads returns True; ``in_turn``: each time that is for one of them."""
    return WaitCall(method, pack(args), NOT_YET, in_turn)  # also in a method, whose arguments import this module


def end_of(timeout: float | None) -> float:
    """When so many seconds are over; None or -1: never, as for Python's own locks."""
    if timeout is None or timeout == -1:
        return math.inf
    if timeout < 0:
        raise ValueError("timeout value must be a non-negative number")
    if timeout > TIMEOUT_MAX:
        raise OverflowError("timeout value is too large")
    return time.monotonic() + timeout


def expect_lease(seconds: float) -> None:
    """Raise UsageError if nothing can be held for so long."""
    if not isinstance(seconds, int | float) or not seconds > 0:
        raise UsageError(f"a lease is a number of seconds above 0, not {seconds!r}; 10 are usual")
