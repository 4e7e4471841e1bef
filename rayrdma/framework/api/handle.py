"""`Handle`, a reference to a replicated actor; `Method`, one of its methods; and `get_actor`, which finds one by name.

Each handle has a `CallRouter`, which sends its calls and finds the actor again after a move or a restore.

A *pool* is one log and one set of processes that many small actors share. A *stand-alone* actor has its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import math
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, cast
from zlib import crc32

import ray
from ray.exceptions import GetTimeoutError

from rayrdma.framework.api.generics import Generic, T_co
from rayrdma.framework.api.joined import Joined, join_actor
from rayrdma.framework.api.precedence import unless_the_actor_has_it
from rayrdma.framework.api.subscriptions import watch
from rayrdma.framework.api.upgrade import upgrade_actor
from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.lost_actors import ACTOR_GONE_ERRORS, can_restore
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import MoveFailed, require_here
from rayrdma.framework.code.class_inspection import Returns, check_method_options
from rayrdma.framework.code.importer import hosted_actors
from rayrdma.framework.code.ray_guard import SkippedCall
from rayrdma.framework.code.shipped_modules import absent_actors, imports_for_actor, running_imports
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.coroutines.named_calls import id_options
from rayrdma.framework.core.serde.references import follows
from rayrdma.framework.core.state_machine.context import forbid_in_method, in_replicated_method
from rayrdma.framework.core.state_machine.identity import ray_id_of
from rayrdma.framework.core.state_machine.outbox_records import OutsideCall, Receiver
from rayrdma.framework.directory.deletion import delete_orphans, delete_unrestored, parents_in
from rayrdma.framework.directory.durability import require_any_storage
from rayrdma.framework.directory.history import protect_history
from rayrdma.framework.directory.killing import end_actor, keeps_data
from rayrdma.framework.directory.lookup import (
    NamedActor,
    find_or_restore,
    find_receiver,
    receiver_of,
    stop_stand_alone_copy,
)
from rayrdma.framework.directory.ray_client import run_in_cluster
from rayrdma.framework.directory.ray_proxy import hook_ray_kill, publish_proxy, withdraw_proxy
from rayrdma.framework.directory.recovery import router_for
from rayrdma.framework.earlier import rules
from rayrdma.framework.node.shared_credentials import hide_credentials, share_credentials
from rayrdma.framework.outside.calls import add_call
from rayrdma.framework.outside.context import outside_method
from rayrdma.framework.outside.step_context import forbid_own_actor
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.framework.services.destinations import NAMED_BY_HANDLE
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.arguments import pack_checked_arguments
from rayrdma.framework.spec.names import NAMESPACE_SEPARATOR, check_actor_name
from rayrdma.framework.spec.ray_options import check_call_options
from rayrdma.framework.spec.status import Status
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_flags
from rayrdma.system.steady_clock import monotonic

LOCATE_BEFORE_STOP_TIMEOUT_S = 2.0
"""How long `Handle.stop` waits to find a stored actor that is leaving its pool or being restored."""
LEADER_TIMEOUT_S, LEADER_POLL_S = 10.0, 0.05


class Handle(Generic[T_co]):
    """A reference to a replicated actor, returned by ``Class.remote()`` and `get_actor`.

    The actor's methods are attributes of the handle: ``inventory.add("apple", 3)``. Accessing one of its properties
    calls the actor and returns the value. A handle can be pickled and sent to other tasks, actors and processes. Two
    handles are equal if they refer to the same actor.

    If the actor's class has its own ``join``, ``status``, ``stop`` or ``upgrade``, the handle calls that one. Reach the
    method below through the class then, as in ``rayrdma.Handle.stop(inventory)``.

    In an annotation, ``Handle[Inventory]`` names the actor's class. A bare ``Handle`` accepts any handle.
    """

    def __init__(self, info: ActorRef) -> None:
        hook_ray_kill()
        self._router = router_for(info)
        self._origin = info.method_suffix[1:] or info.spec.origin  # the actor id; a pooled actor's spec is lazy

    @property
    def _info(self) -> ActorRef:
        """The actor's last known location."""
        return self._router.ref

    @property
    def _spec(self) -> ActorSpec:
        return self._router.ref.spec

    @property
    def _receiver(self) -> Receiver:
        """What identifies the actor in a message."""
        return receiver_of(self._info)

    @property
    def _actor_id(self) -> ray.ActorID:
        """The id that the actor gets from its runtime context. Ray's handles have it under this name."""
        return ray.ActorID(bytes.fromhex(ray_id_of(self._origin)))

    def _default_returns(self, method: str) -> int:
        """Return a method's ``num_returns``, without contacting the actor."""
        return dict(self._spec.returns).get(method, 1)

    @property
    def __ray_terminate__(self) -> Termination:
        return Termination(self)

    def __getattr__(self, method: str) -> Any:
        if method not in self._spec.reads and not method.startswith("_"):
            # An upgrade may have added the method. A replicated method cannot check that, so accept the name.
            if in_replicated_method():
                return Method(self, method)
            self._router.refresh_version()
        # Called for its side effect: an unknown method raises an AttributeError that lists the known ones.
        self._spec.is_read_only(method)
        if self._spec.is_property(method):
            return Method(self, method)()
        found = vars(self)[method] = Method(self, method)  # cached, so the next lookup skips __getattr__
        return found

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Handle):
            return NotImplemented
        return self is other or (self._origin == other._origin and follows(rules.EQUAL_HANDLES))

    def __hash__(self) -> int:
        return crc32(self._origin.encode())

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *self._info.spec.reads})

    def __setattr__(self, name: str, value: Any) -> None:
        if not name.startswith("_"):
            raise AttributeError(f"cannot set {name} through a handle. Call a method of the actor that sets it.")
        super().__setattr__(name, value)

    def __reduce__(self) -> Any:
        return Handle, (self._info,)

    def __repr__(self) -> str:
        return f"<replicated {self._info.spec.kind} {self._info.name!r}>"

    @unless_the_actor_has_it
    def join(self, leads: bool = False) -> Joined:
        """Run an additional replica of the actor in this process, for low-latency calls.

        Reads through the result take microseconds. So do all other calls while this process is the leader. A pooled
        actor is first moved out of its pool and becomes stand-alone. If a stored actor is lost, the next call restores
        it and joins it again.

        Joining changes clocks, random numbers, output and Ray's functions only inside replicated methods.

        Args:
            leads: if True, this process becomes the leader, after waiting up to 5 seconds for the actor's calls to Ray.
                All of the actor's callers then wait whenever this process is busy.
        Returns:
            A `Joined`, which has the actor's methods. Use it in a ``with`` block to stop the replica afterwards.
        Raises:
            CodeUnavailable: this process has a different version of the actor's class.
            EnvironmentProblem: the actor does not run on this node, or it already has the maximum of 16 replicas.
        """
        return join_actor(self._router, leads)

    @unless_the_actor_has_it
    def upgrade(
        self,
        kind: Any = None,
        timeout: float = 60.0,
        *,
        let_finish: bool = False,
        restart: Iterable[str] = (),
        interrupt: bool = False,
    ) -> None:
        """Switch all replicas to a new version of the actor's class, and keep the state.

        If the new class has a class method ``migrate``, it receives the old attributes as a dict and returns the new
        instance, unless the state has already had that migration. Otherwise the state is loaded as pickle does. New
        fields and attributes then get their defaults. The upgrade is first tried on a copy of the state. If that dry
        run raises an exception, this method raises it and the actor is unchanged.

        On the handle of a pool, each actor whose class has the same module and name is upgraded, one at a time.

        Args:
            kind: the new version of the class, with or without the decorator. None upgrades rayrdma itself instead: the
                actor's processes restart one at a time with the version that this process uses, which must be installed
                on their nodes.
            timeout: the maximum seconds for the dry run, or for each restart if ``kind`` is None. A dry run that loses
                one of the actor's processes is started again within that time.
            let_finish: whether each function in which a call or a task waits finishes with its old code, even if it
                was edited. Whatever it calls afterwards is new.
            restart: the names of tasks or suspended calls, as in ``status().tasks``, that must not keep older code.
                Each that would is cancelled, and starts again from its first line. An edited endless loop needs this.
            interrupt: whether to cancel those in the middle of a round of their loop, which drops that round's work.
                By default, the upgrade waits up to ``timeout`` until they are between two rounds.
        Raises:
            EnvironmentProblem: a node cannot run the new version, or does not finish within ``timeout``.
            UsageError: ``kind`` is not a class with public methods; the state, a pending message, a timer or a
                coroutine does not fit the new version; or the replicas convert the state differently.
        """
        forbid_own_actor(self._origin)
        upgrade_actor(self._router, kind, timeout, let_finish, restart, interrupt)

    @unless_the_actor_has_it
    def status(self) -> Status:
        """Return the actor's `Status`: its leader, each replica's progress, and the nodes that it runs on.

        If no replica reports that it leads, this waits up to 10 seconds for one.
        """
        forbid_own_actor(self._origin)
        deadline = monotonic() + LEADER_TIMEOUT_S
        while True:
            status = self._router.with_recovery(lambda router: router.ref.status(), repeatable=True)
            # A leader on a busy node may respond too late to be listed. One that has joined never is.
            may_have_joined = bool(status.joined) and None not in status.replicas.values()
            if status.leader is not None or may_have_joined or monotonic() > deadline:
                return status.with_local_failures(self._info.spec.origin)
            time.sleep(LEADER_POLL_S)

    @unless_the_actor_has_it
    def stop(self, *, delete: bool | None = None, keep_history: bool = False) -> None:
        """Run the actor's ``__ray_shutdown__`` and ``__del__``, stop it, and discard its state.

        Later calls through any handle raise ``ray.exceptions.ActorDiedError``. Stopping an actor again has no effect.

        Args:
            delete: whether to delete a stored actor's data and history, which you must say for such an actor. If False,
                only its processes end, as with ``ray.kill``, and its next use restores it. If True, the unnamed actors
                that its constructor has created are deleted too. For those, True is the default.
            keep_history: end a stored actor, but leave its files, so that ``rayrdma backup --at`` can undo a rollback.
                If True, the finalizers do not run. The files are protected for ``keep`` seconds, and at least a day.
                After that, they are deleted when an actor or pool of that name next starts or stops.
        Raises:
            UsageError: called from a replicated method; the actor is stored, and neither option is given; or it is
                stored in a pool, and ``delete`` is False.
            EnvironmentProblem: the actor's stored state cannot be deleted now.
        """
        forbid_in_method("stop an actor")
        forbid_own_actor(self._origin)
        if keeps_data(self._info, delete, keep_history):
            end_actor(self._info)
            self._router.require_probe()  # otherwise the handle's next write would have an unknown outcome
            return withdraw_proxy(self._info)
        router, is_moving = self._router, False
        # An actor's own processes run its finalizers, so a stored actor that is not running is restored first.
        if can_restore(self._info):
            # Ignore a failed lookup. ACTOR_GONE_ERRORS mean that the actor was already stopped, and Moved that another
            # cluster owns it. After MoveFailed or a timeout, fall back to stopping it at its last known location.
            try:
                with contextlib.suppress(*ACTOR_GONE_ERRORS, Moved):
                    router = router.locate(LOCATE_BEFORE_STOP_TIMEOUT_S)
            except (MoveFailed, GetTimeoutError):
                is_moving = bool(router.ref.method_suffix)
            except EnvironmentProblem:  # a refused restore, as for a missing variable, does not prevent deleting
                if keep_history or router.ref.method_suffix or router.ref.spec.storage is None:
                    raise
                run_in_cluster(delete_unrestored, find_receiver, router.ref.name, router.ref.spec)
                return withdraw_proxy(router.ref)
        if keep_history:
            protect_history(router.ref)
        ref = router.ref
        parents = run_in_cluster(parents_in, ref.name, ref.spec) if can_restore(ref) and not keep_history else []
        router.ref.stop(is_graceful=not keep_history)  # an actor that is rolled back does not end
        if is_moving:
            stop_stand_alone_copy(router.ref)
        withdraw_proxy(router.ref)
        for parent in parents:
            run_in_cluster(delete_orphans, find_receiver, parent, ref.spec)
        return None


class DeferredHandle(Handle):
    """The handle that a module gets while it is imported for an actor. It finds or creates its actor on first use.

    A lookup during that import could wait for the very process that is importing. A method never looks the actor up
    either, but sends to its name, so that a replay needs no cluster. Stored pickles name this class.

    Args:
        name: the actor's name; empty if it has none.
        module: the module that defines the actor's class; empty if that is unknown.
        returns: the members of that class that handles treat specially.
        create: returns the real handle. None looks the name up.
        pool: the pool in which ``create`` looks for the actor first.
    """

    def __init__(
        self,
        name: str,
        namespace: str | None,
        storage_path: str | Path | None,
        module: str = "",
        returns: Returns = (),
        create: Callable[[], Handle] | None = None,
        pool: str | None = None,
    ) -> None:
        hook_ray_kill()
        self._name, self._namespace, self._storage_path = name, namespace, storage_path
        self._module, self._returns, self._pool = module, returns, pool
        self._find = create or partial(_look_up, name, namespace, storage_path)
        self._found: list[Handle] = []

    def __reduce__(self) -> Any:
        return DeferredHandle, (self._name, self._namespace, self._storage_path, self._module, self._returns)

    def __repr__(self) -> str:
        return f"<replicated {self._name!r}>"

    def __eq__(self, other: object) -> bool:
        # A restarted replica has a copy in its state where the others have the module's handle. All must agree.
        if isinstance(other, DeferredHandle) and in_replicated_method():
            return self._receiver == other._receiver
        return super().__eq__(other)

    __hash__ = Handle.__hash__

    def __getattr__(self, method: str) -> Any:
        if method.startswith("__") and not method.startswith("__ray"):  # pickle and copy probe for these
            raise AttributeError(method)
        if self._waits_for_import():
            return SkippedMethod(self, method)
        # This is not cached, because a step on the leader must not change what the leader's methods get.
        return Method(self, method) if in_replicated_method() else getattr(self._real_handle(), method)

    @property
    def _router(self) -> CallRouter:  # type: ignore[override]
        return self._real_handle()._router

    @property
    def _origin(self) -> str:  # type: ignore[override]
        # Hashes and comparisons need the id. A method may wait for it, unless its own process would have to respond.
        if in_replicated_method() and not any(map(self._needs_host, hosted_actors())):
            return outside_method(self._real_handle)._origin
        return self._real_handle()._origin

    @property
    def _receiver(self) -> Receiver:
        self._require_name()
        return Receiver(_name_in_message(self._name, self._namespace), "", NAMED_BY_HANDLE)

    def _default_returns(self, method: str) -> int:
        return dict(self._returns).get(method, 1)

    def _waits_for_import(self) -> bool:
        """Return whether this thread is importing a module that the actor's replicas cannot start without."""
        if not imports_for_actor():
            return False
        return is_importing(self._module) or any(map(self._needs_host, hosted_actors()))

    def _needs_host(self, host: str) -> bool:
        """Return whether a lookup of this actor would wait for the actor or the pool of a full name."""
        if not host or host.startswith(POOL_NAME_PREFIX):
            # Without the class, a lookup searches every pool.
            return not self._module or f"{host}.".startswith(f"{POOL_NAME_PREFIX}{self._pool}.")
        return _name_in_message(self._name, self._namespace or None) in (host, host.split(NAMESPACE_SEPARATOR, 1)[-1])

    def _require_name(self) -> None:
        if not self._name:  # creating one here would silently give each process an actor of its own
            raise UsageError(
                "an actor's processes cannot find an unnamed actor that their module creates at import; create it "
                "with a name and get_if_exists=True"
            )

    def _real_handle(self) -> Handle:
        if self._waits_for_import():
            SkippedCall(self._name).wait()
        self._require_name()
        if in_replicated_method():
            raise UsageError(
                f"a method can only send to {self._name!r}, because a module got that handle at import; use "
                ".remote(), or pass the handle to the method"
            )
        if not self._found:  # if threads race, they all use the first result
            self._found.append(self._find())
        return self._found[0]


def must_defer(module: str = "") -> bool:
    """Return whether the caller gets a `DeferredHandle`, given the module of the actor's class if that is known.

    No actor waits for the imports of a task's or a step's worker. A worker therefore defers only the actors of the
    module itself, which the program's import has created.
    """
    return bool(imports_for_actor() and hosted_actors()) or is_importing(module)


def is_importing(module: str) -> bool:
    """Return whether this thread is importing a shipped module, or a package that contains it."""
    return any(f"{module}.".startswith(f"{name}.") for name in imports_for_actor())


class Termination:
    """Ray's ``actor.__ray_terminate__``."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    def remote(self) -> ray.ObjectRef:
        """Wait for the handle's calls in flight, stop the actor, and return an ObjectRef of None. Keep its data."""
        forbid_in_method("stop an actor")
        with contextlib.suppress(*ACTOR_GONE_ERRORS):
            self._handle.__ray_ready__()
        Handle.stop(self._handle, delete=False)
        return ray.put(None)


class Method(Generic[T_co]):
    """A method of a replicated actor, such as ``inventory.add``.

    Calling it blocks until the actor has executed the call, and then returns the method's result or raises its
    exception. `call_async` and `remote` do not block.
    """

    # The type argument is the signature of the actor's method. Only `rayrdma.mypy_plugin` sets and reads it.

    _num_returns: int | None = None
    _id_options: dict[str, Any] | None = None  # the keyword arguments that carry ``call_id`` and ``keep_seconds``

    def __init__(self, handle: Handle, name: str) -> None:
        self._handle, self._name = handle, name
        self._timeout: float | None = None
        self._stale = False

    def __repr__(self) -> str:
        return f"<method {self._name} of {self._handle!r}>"

    def options(
        self,
        *,
        timeout: float | None = None,
        stale: bool = False,
        num_returns: int | None = None,
        call_id: str | None = None,
        keep_seconds: float | None = None,
        **ray_options: Any,
    ) -> Method[T_co]:
        """Return a copy of this method with call options, as in ``inventory.count.options(stale=True)("apple")``.

        Args:
            timeout: the seconds after which a direct call or `call_async` raises ``ray.exceptions.GetTimeoutError``.
                None waits indefinitely. A call that timed out may still be executed, but never after the next call from
                the same thread or task to this actor. `remote` ignores this option, so pass a timeout to `ray.get`
                instead.
            stale: if True, the nearest replica serves the read from its own state, without contacting the leader. That
                state is normally milliseconds old, but can be older if the other replicas are lost. `remote` ignores
                this option.
            num_returns: how many ObjectRefs `remote` returns, as with Ray. None takes that from ``@ray.method``.
            call_id: the id of a call of an async method. Whoever repeats it gets the first call's result or error.
                A timeout, a lost caller or a restore does not cancel such a call, but `cancel_call` does.
                A blocking call with an id repeats itself if its actor is restored meanwhile.
            keep_seconds: for how long the actor keeps the id and the result after the call's end. None means a day.
            **ray_options: the other options of a Ray actor's method. They have no effect.
        Raises:
            UsageError: ``stale`` is True and the method is not marked with ``@rayrdma.read``; ``call_id`` is invalid,
                or the method is not async; or an option of Ray cannot be honoured.
        """
        if ray_options or num_returns is not None:
            check_call_options(ray_options)
            check_method_options(self._name, num_returns, ray_options.get("retry_exceptions"))
        if stale and not self._handle._info.spec.is_read_only(self._name):
            raise UsageError(f"stale=True needs a read-only method. Mark {self._name} with @rayrdma.read.")
        method = copy.copy(self)
        method._timeout, method._stale, method._num_returns = timeout, stale, num_returns
        if call_id is not None or keep_seconds is not None:
            method._id_options = id_options(call_id, keep_seconds)
            self._require_async()
        return method

    def _require_async(self) -> None:
        if in_replicated_method():  # each replica's handle may know another version, so the receiver decides
            return
        if self._name not in self._handle._spec.waits:
            self._handle._router.refresh_version()
        if self._name not in self._handle._spec.waits:
            raise UsageError(f"call_id needs an async method; make {self._name} async def")

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the method and return its result."""
        if self._id_options:  # its id makes the call safe to repeat after a restore
            return self._handle._router.call(self._name, args, kwargs | self._id_options, self._timeout, False, True)
        return self._handle._router.call(self._name, args, kwargs, self._timeout, self._stale)

    async def call_async(self, *args: Any, **kwargs: Any) -> Any:
        """Call the method without blocking the event loop, as in ``await inventory.add.call_async("apple", 3)``.

        Args:
            *args: positional arguments for the method.
            **kwargs: keyword arguments for the method.
        Returns:
            The method's result. If the method raises an exception, so does this call.
        Raises:
            GetTimeoutError: the ``timeout`` given to `options` has expired.
        """
        if self._id_options:
            kwargs |= self._id_options
        try:
            async with asyncio.timeout(self._timeout) as limit:
                return await self._handle._router.call_async(self._name, args, kwargs, self._stale)
        except TimeoutError:
            if limit.expired():  # otherwise the TimeoutError came from the actor's method
                raise GetTimeoutError(f"the actor did not respond within {self._timeout} seconds") from None
            raise

    def on_change(self, callback: Callable[[Any], None], *args: Any, **kwargs: Any) -> Callable[[], None]:
        """Watch a read-only method, and call ``callback`` whenever its result changes.

        Rapid changes may be coalesced: the callback always receives the latest result, but may skip earlier ones. The
        watch continues when the actor is restored or leaves its pool. If the actor is stopped, for example to restore a
        backup, the watch ends with a warning on the ``rayrdma`` logger. It also ends if another cluster takes the actor
        over. Other failures, including the callback's exceptions, are logged once and listed in ``status().failures``.

        Args:
            callback: receives each new result, but not the current one. All callbacks of a process share one thread, so
                keep it short.
            *args: positional arguments for the watched method.
            **kwargs: keyword arguments for the watched method.
        Returns:
            A function without arguments that ends the watch.
        Raises:
            UsageError: the method is not marked with ``@rayrdma.read``.
        """
        info = self._handle._info
        if not info.spec.is_read_only(self._name):
            raise UsageError(f"on_change needs a read-only method. Mark {self._name} with @rayrdma.read.")
        call = WaitCall(self._name, pack_checked_arguments(args, kwargs), seen=b"")
        tried: set[ActorRef] = set()

        def read(router: CallRouter) -> tuple[ActorRef, bytes]:
            # A second attempt at the same location means that the pool's leader could not load the actor. A call
            # through the log either loads it or raises the reason.
            if (info := router.ref) in tried:
                router.call_once(self._name, args, kwargs, None, False, logged=True)
            tried.add(info)
            return info, require_here(info.wait(call, math.inf))  # `seen` is empty, so the leader responds at once

        info, current = self._handle._router.with_recovery(read, repeatable=True)
        return watch(info, call, current, callback)

    def remote(self, *args: Any, **kwargs: Any) -> Any:
        """Submit the call without waiting for it, as with a Ray actor's method.

        This may block to find the actor: at a handle's first call, and after a stored actor's handle has been idle.

        Args:
            *args: positional arguments for the method. An ObjectRef is replaced by its value.
            **kwargs: keyword arguments for the method.
        Returns:
            An ObjectRef of the method's result. If ``num_returns`` is above 1, a list with one for each item of the
            result; if it is 0, None.
        """
        if self._id_options:
            kwargs |= self._id_options
        count: int | None
        if in_replicated_method():
            count = self._handle._default_returns(self._name) if self._num_returns is None else self._num_returns
            return add_call(OutsideCall(self._handle._receiver, self._name), args, kwargs, count if count >= 0 else 1)
        router, count = self._handle._router, self._num_returns
        if count is None:
            count = dict(returns).get(self._name, 1) if (returns := router.ref.spec.returns) else 1
        if count == 1 or count < 0:  # negative if an upgrade has turned the method into a property or a generator
            return router.submit(self._name, args, kwargs)[0]
        refs = router.submit(self._name, args, kwargs, count)
        return refs if count else None


class SkippedMethod(Method[Any]):
    """A method that a module calls on its own actor while it is imported for that actor."""

    _handle: DeferredHandle

    def remote(self, *args: Any, **kwargs: Any) -> Any:
        """Do nothing, because the program's own import makes this call."""
        return SkippedCall(self._handle._name)


def get_actor(
    name: str, namespace: str | None = None, storage_path: str | Path | None = None, take_over: bool = False
) -> Handle:
    """Return a handle to the replicated actor with this name, whichever job created it.

    If the actor is not running but exists in storage, for example from an earlier cluster, it is restored first.

    Inside a replicated method, the result offers only ``.remote()`` and `send`. The name is then resolved when
    the call is delivered, so the actor need not exist yet.

    Args:
        name: the actor's name, or its full name such as ``vision::inventory``.
        namespace: the namespace to look in. None means this job's Ray namespace. An empty string means the one that all
            jobs without a namespace share.
        storage_path: the directory or bucket to restore the actor from if it is not running. None uses the path from
            `rayrdma.init`, or else the environment variable RAYRDMA_STORAGE_PATH.
        take_over: if True, restore the actor even if another cluster is still running it, for example a cluster that
            has become unreachable. That cluster then stops serving the actor.
    Raises:
        ValueError: no actor has this name, as with `ray.get_actor`.
        UsageError: ``name`` or ``namespace`` is invalid; or the actor runs without the storage that ``storage_path``
            or the job asks for, or in which another actor of this name is stored.
        EnvironmentProblem: the actor exists in storage but cannot be restored.
    """
    check_actor_name(name, namespace)
    qualified = _name_in_message(name, namespace)
    if must_defer():
        if qualified in _absent_at_import():
            raise ValueError(f"there was no replicated actor {name!r} when the program imported this module")
        return DeferredHandle(name, namespace, hide_credentials(storage_path))
    if in_replicated_method():
        return cast(Handle, NamedActor(qualified))
    try:
        handle = _look_up(name, namespace, storage_path, take_over)
    except ValueError:
        _absent_at_import().add(qualified)
        raise
    record_present(name, namespace)  # the module may have waited for the actor
    return handle


def record_present(name: str, namespace: str | None) -> None:
    """Let the later imports of the modules that are being imported find an actor, even if this one has missed it.

    Otherwise they would repeat the branch that creates the actor, with whatever else that branch does.
    """
    for spec in running_imports():
        absent_actors(spec).discard(_name_in_message(name, namespace))


def _absent_at_import() -> set[str]:
    """Return the `absent_actors` of the module whose top-level code is calling; an empty set if there is none."""
    return absent_actors(next(running_imports(), None))


def _name_in_message(name: str, namespace: str | None) -> str:
    return name if namespace is None else f"{namespace}{NAMESPACE_SEPARATOR}{name}"


def _look_up(name: str, namespace: str | None, storage_path: str | Path | None, take_over: bool = False) -> Handle:
    require_flags(take_over=take_over)
    # An actor that is already running may need new storage credentials after a key rotation.
    share_credentials(storage_path)
    ref = find_or_restore(name, namespace, storage_path, take_over)
    require_any_storage(ref, storage_path)
    # Without a namespace, every job would start a proxy in its own anonymous one.
    if ref.spec.namespace and ref.spec.ray.is_detached:
        publish_proxy(ref)
    return Handle(ref)
