"""The base of the primitives: small client classes over a replicated actor that holds their state.

A primitive is found by its name, or created if the name is free. Without a name it is always new. It can be sent to any
process, and lives until it is stopped.

A blocking call, such as `jobs.get()`, works as follows:
1. A command takes an item if there is one.
2. Otherwise the leader holds the next command until there is an item: see `rayrdma.replication.consensus.waits`.
3. The leader executes one held command per item, in order of arrival, and skips callers that have died or given up.
4. A caller that fails before it has the item returns it: see `rayrdma.actors.objects.primitives.claims`.

Stored batches are replayed by the present state classes. A released command must therefore keep its behaviour for the
arguments that it had, and stay even if clients no longer send it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from threading import TIMEOUT_MAX
from typing import Any, ClassVar, TypedDict, Unpack

import ray

from rayrdma.actors.objects.api.call_targets import ActorWrapper
from rayrdma.actors.objects.api.decorator import OWN_PROCESSES, Handle, check_same_pool, either_or, replicated
from rayrdma.actors.objects.directory.create import DEFAULT
from rayrdma.actors.objects.directory.recovery import GONE, is_final
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.primitives.lease_renewer import RENEWALS_PER_LEASE, Renewal, Renewals, renewals_of
from rayrdma.model.errors import UsageError
from rayrdma.replication.consensus.waits import WaitCall, digest_of
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.serde.values import dump
from rayrdma.storage.journal import Moved

GLANCE = 1.0
"""Seconds that `repr` waits for the state."""
MIN_RENEWAL_TIMEOUT_S = 1.0
UNKNOWN_LEASE_S = 10.0
"""The duration assumed for a lease that was stored without one. It only selects the outages that extend the lease."""
NOT_YET = digest_of(dump(False, "the answer"))
"""What those who wait have seen."""


class Options(TypedDict, total=False):
    """What all of them take by keyword, as `rayrdma.replicated` does.

    They share the pool ``default``, unless one of the last five, or ``pool=None``, says processes of their own.
    ``shares`` is the former name of ``pool``.
    """

    pool: str | None
    shares: str | None
    ttl: float | None
    replicas: int
    memories: int
    machines: int | None
    resources: Mapping[str, float] | None
    labels: Mapping[str, str] | None


class ReadyMade(ActorWrapper):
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
        if "shares" in options:
            options = options.copy()
            shares = options.pop("shares")
            check_same_pool(options.setdefault("pool", shares), shares)
        if own := [option for option in OWN_PROCESSES if option in options]:
            if options.get("pool") is not None:
                raise either_or(own[0])
        else:
            options = {"pool": DEFAULT} | options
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
                f"{type(self).__name__}.{method} cannot be used in send() or transaction(). Supported methods: {able}"
            )
        command, *arguments = self._messages[method](*args, **kwargs)
        return getattr(self._actor, command), tuple(arguments)

    def _renewals(self) -> Renewals:
        return renewals_of(self._actor._info.spec.birth, self._replicated)

    def _renewal(self, seconds: float) -> Renewal:
        return Renewal(self._actor._info.spec.origin, seconds, self._renew)

    def _renew(self, holder: str, seconds: float) -> bool:
        """Renew a lease, and return whether it is still held."""
        return bool(self._heartbeat(seconds, "renew", holder, seconds))

    def _heartbeat(self, seconds: float, method: str, *args: Any) -> Any:
        """Call a method that renews a lease of ``seconds``. Return its result, or None if the actor is gone."""
        info, timeout = self._actor._info, max(seconds / RENEWALS_PER_LEASE, MIN_RENEWAL_TIMEOUT_S)
        try:
            if not ray.is_initialized() and info.callers is None:  # A call would start a new Ray.
                raise ObjectStopped
            return self._actor._router.call(method, args, {}, timeout, False, repeatable=True)
        except (*GONE, Moved) as error:
            if is_final(info, error):
                return None
            raise

    def stop(self) -> None:
        """End it, for everybody."""
        self._actor.stop()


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
