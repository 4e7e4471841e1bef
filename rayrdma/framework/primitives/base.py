"""The base of the primitives: small client classes over a replicated actor that holds their state.

A primitive is found by its name, or created if the name is free. Without a name it is always new. It can be sent to any
process, and lives until it is stopped.

A blocking call, such as `jobs.get()`, works as follows:
1. A command takes an item if there is one.
2. Otherwise the leader holds the next command until there is an item: see `rayrdma.framework.core.consensus.waits`.
3. The leader executes one held command per item, in order of arrival, and skips callers that have died or given up.
4. If a caller fails before it receives its item, the item is put back: see `claims`.

Each async method shares its logic with the blocking method: see `steps`.

A restore replays stored commands with the current state classes, not with those of the release that stored them. A
command that has been released must therefore keep its behaviour for the arguments that it accepted then, and must not
be removed even if clients no longer send it.

A *pool* is one log and one set of processes that many small actors share. A *stand-alone* actor has its own.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from threading import TIMEOUT_MAX
from typing import Any, ClassVar, TypedDict, Unpack

from rayrdma.framework.api.call_targets import ActorWrapper
from rayrdma.framework.api.decorator import replicated
from rayrdma.framework.api.handle import Handle
from rayrdma.framework.api.options import STANDALONE_OPTIONS, pool_conflict_error
from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS, is_final
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.values import dump
from rayrdma.framework.core.state_machine.context import in_replicated_method
from rayrdma.framework.directory.create import DEFAULT_POOL
from rayrdma.framework.earlier.names import pool_of_stored_code
from rayrdma.framework.node.transport import Transport
from rayrdma.framework.primitives.lease_renewer import (
    RENEWALS_PER_LEASE,
    LeaseRenewer,
    Renewal,
    shared_lease_renewer,
)
from rayrdma.framework.primitives.steps import Step
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.errors import UsageError
from rayrdma.system.steady_clock import monotonic

REPR_TIMEOUT_S = 1.0
"""How long `repr` waits for a primitive's state, in seconds."""
MIN_RENEWAL_TIMEOUT_S = 1.0
UNKNOWN_LEASE_S = 10.0
"""The duration assumed for a lease that an older release stored without one.

The lease's end time was stored. The duration only determines which outages of the actor extend the lease.
"""
FALSE_DIGEST = digest_of(dump(False, "the answer"))
"""The digest of the response False. A blocked caller waits until its condition's response differs from this."""


class Options(TypedDict, total=False):
    """The keyword options that every primitive accepts.

    A primitive is created in the pool ``default``. It is stand-alone instead if you pass ``pool=None``, or any of
    ``replicas``, ``memories``, ``machines``, ``resources`` and ``labels``. Combining one of those five with a pool name
    raises UsageError. The options do not change a primitive that already exists. `rayrdma.replicated` describes
    them in full.
    """

    pool: str | None
    """The name of the pool to create the primitive in, or None for a stand-alone primitive."""
    ttl: float | None
    """The seconds without a call after which the primitive is stopped. By default it never expires."""
    replicas: int
    """The number of processes that hold a copy of the state. The default is 3."""
    memories: int
    """The number of copies of the log. The default is 3."""
    machines: int | None
    """The number of nodes to spread the replicas and log copies over. By default it depends on the cluster's size."""
    resources: Mapping[str, float] | None
    """Ray resources that a node must have to host the primitive."""
    labels: Mapping[str, str] | None
    """Ray node labels that a node must have to host the primitive."""
    transport: Transport
    """How the replicas reach the copies of the log. In a pool, the option applies to the whole pool."""


class Primitive(ActorWrapper):
    """The base class of the primitives: a client that forwards its methods to a replicated actor.

    Attributes:
        _replicated: the state class, of which the actor is an instance.
        _sendable_methods: the client methods that `send` and `transaction` support. Each name maps to a function that
            takes the method's arguments and returns ``(state method name, *arguments)``.
    """

    _replicated: ClassVar[type]
    _sendable_methods: ClassVar[Mapping[str, Callable[..., tuple[Any, ...]]]] = {}

    def __init__(
        self,
        name: str | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        self._get_or_create(name, namespace, storage_path, options)

    def _get_or_create(
        self, name: str | None, namespace: str | None, storage_path: str | Path | None, options: Options, *args: Any
    ) -> None:
        """Find the primitive's actor by name, or create it, and keep its handle in ``self._actor``.

        ``args`` go to the state class's constructor. They are also part of the actor's label, so an existing primitive
        with other arguments is rejected.
        """
        if "shares" in options:
            keywords: Any = dict(options)
            keywords["pool"] = pool_of_stored_code(options.get("pool"), keywords)
            options = keywords
        if unknown := sorted(options.keys() - Options.__optional_keys__):
            raise TypeError(f"{type(self).__name__}() got an unexpected keyword argument {unknown[0]!r}")
        if standalone_options := [option for option in STANDALONE_OPTIONS if option in options]:
            if options.get("pool") is not None:
                raise pool_conflict_error(standalone_options[0])
        else:
            options = {"pool": DEFAULT_POOL, **options}
        actor_class = replicated(storage_path=storage_path, **options)(self._replicated)
        actor_class.label, actor_class.ready_made = f"{type(self).__name__}({', '.join(map(repr, args))})", True
        if name is not None:
            actor_class = actor_class.options(name=name, get_if_exists=True, namespace=namespace)
        self._actor: Handle = actor_class.remote(*args)

    def __repr__(self) -> str:
        try:
            state = self._summary()
        except Exception:  # repr must not fail, for example when a debugger shows a stopped primitive
            state = "no response"
        return f"<rayrdma.{type(self).__name__} at {self._actor._info.name!r}{state and ': '}{state}>"

    def _summary(self) -> str:
        """Return a summary of the primitive's state for `repr`, or "" to show none."""
        return ""

    def _call_for_repr(self, method: str) -> Any:
        """Call a method of the state class without arguments, with the short timeout that `repr` uses."""
        return getattr(self._actor, method).options(timeout=REPR_TIMEOUT_S)()

    def _call(self, method: str, *args: Any) -> Any:
        return getattr(self._actor, method)(*args)

    async def _call_async(self, method: str, *args: Any) -> Any:
        if in_replicated_method():  # The call is part of a pool transaction, and so does not wait.
            return self._call(method, *args)
        return await getattr(self._actor, method).call_async(*args)

    def _step(self, method: str, *args: Any) -> Step:
        """Return a call of a state method as a step of an operation."""
        return Step(partial(self._call, method, *args), partial(self._call_async, method, *args))

    def _as_actor_call(self, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Any, tuple[Any, ...]]:
        """Translate a client method call into the actor's method and its arguments, for `send` and `transaction`."""
        if method not in self._sendable_methods:
            supported = ", ".join(self._sendable_methods) or "none"
            raise UsageError(
                f"{type(self).__name__}.{method} cannot be used in send() or transaction(). "
                f"Supported methods: {supported}"
            )
        command, *arguments = self._sendable_methods[method](*args, **kwargs)
        return getattr(self._actor, command), tuple(arguments)

    def _lease_renewer(self) -> LeaseRenewer:
        return shared_lease_renewer(self._actor._info.spec.birth, self._replicated)

    def _renewal(self, seconds: float) -> Renewal:
        return Renewal(self._actor._info.spec.origin, seconds, self._renew)

    def _renew(self, holder: str, seconds: float) -> bool:
        """Renew a lease, and return whether it is still held."""
        return bool(self._heartbeat(seconds, "renew", holder, seconds))

    def _heartbeat(self, seconds: float, method: str, *args: Any) -> Any:
        """Call a state method that renews a lease of ``seconds``. Return its result, or None if the actor is gone."""
        info, timeout = self._actor._info, max(seconds / RENEWALS_PER_LEASE, MIN_RENEWAL_TIMEOUT_S)
        try:
            return self._actor._router.call(method, args, {}, timeout, False, repeatable=True)
        except (*ACTOR_GONE_ERRORS, Moved) as error:
            if is_final(info, error):
                return None
            raise

    def stop(self, *, delete: bool | None = None, keep_history: bool = False) -> None:
        """Stop the primitive and discard its state. Later calls from any process raise ``ActorDiedError``.

        Args:
            delete: whether to delete a stored primitive's data, as in `Handle.stop`.
            keep_history: as in `Handle.stop`.
        """
        self._actor.stop(delete=delete, keep_history=keep_history)


def until_true(method: str, *args: Any, in_turn: bool = True) -> WaitCall:
    """Return a wait condition that holds once a read-only method of the state class returns True.

    Args:
        method: the name of the read-only method.
        args: its arguments.
        in_turn: if True, waiters are woken one at a time, in order of arrival. If False, all are woken at once.
    """
    # Pack the arguments with the plain `pack`, because this function must also work inside a replicated method.
    # Unpickling such a method's arguments may import the primitives, which build their conditions at import time.
    return WaitCall(method, pack(args), FALSE_DIGEST, in_turn)


def deadline_after(timeout: float | None) -> float:
    """Convert a timeout in seconds into a deadline on the monotonic clock.

    None and -1 mean no deadline (infinity). Invalid values raise the same errors as in `threading.Lock.acquire`.
    """
    if timeout is None or timeout == -1:
        return math.inf
    if timeout < 0:
        raise ValueError("timeout value must be a non-negative number")
    if timeout > TIMEOUT_MAX:
        raise OverflowError("timeout value is too large")
    return monotonic() + timeout


def check_lease_duration(seconds: float) -> None:
    """Raise UsageError unless ``seconds`` is a valid lease duration, which is any positive number."""
    if not isinstance(seconds, int | float) or not seconds > 0:
        raise UsageError(f"lease must be a positive number of seconds, not {seconds!r}. The default is 10.")
