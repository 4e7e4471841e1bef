"""The reference to a replicated actor, and the functions that find a running stand-alone one by name.

A reference (`ActorRef`) is a log and an actor id. Calls use its sessions with the replicas. Queries about
the actor go to its gateways. A restore from storage or a move out of a pool gives the actor a new log, and
``resolve`` in ``directory/recovery.py`` then returns the new reference.

Everything runs on the calling thread, without locks. Sessions and gateways are looked up once, on first use.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection
from dataclasses import replace
from operator import methodcaller
from typing import Any

import msgspec
import ray
from ray.exceptions import (
    ActorDiedError,
    GetTimeoutError,
    RayActorError,
    RayTaskError,
)

from rayrdma.framework.caller.refs.endpoints import (
    close_sessions_of_stopped_actors,
    local_session_pool,
    share_session_pool,
    shared_session_pool,
)
from rayrdma.framework.caller.refs.gateway_selector import GatewaySelector, find_gateways
from rayrdma.framework.caller.refs.left_running import on_stopped
from rayrdma.framework.caller.refs.ray_actors import SHUTDOWN_TIMEOUT_S, stop_helper_actors
from rayrdma.framework.caller.sessions.placement_dialers import TunnelDialer, remote_dialer
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.code.bundle import NO_CODE
from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.finalizers import FINALIZER_TIMEOUT_S
from rayrdma.framework.core.state_machine.context import forbid_call_in_method
from rayrdma.framework.node.errors import ActorStopped, DirectoryGone
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.persistence.ownership import end_epoch
from rayrdma.framework.spec.actor_spec import ActorSpec, spec_from_response
from rayrdma.framework.spec.lost_names import forget_log
from rayrdma.framework.spec.spec_store import delete_spec
from rayrdma.framework.spec.status import Status
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import (
    NAMESPACE,
    connection,
    this_node_id,
)
from rayrdma.system.ray_support.spread_record import has_spread
from rayrdma.transports.ownership import UntrustedPath
from rayrdma.version import FORMAT

logger = logging.getLogger(__name__)


class ActorRef:
    """A picklable reference to one replicated actor. On the actor's own node it works without any request to Ray.

    Nothing is looked up until the reference is used. It may be part of another actor's state, and unpickling that state
    must give the same result on every replica. The subclass for pooled actors has the same interface.

    Args:
        name: the actor's full name.
        directory_name: the name that the actor's shared-memory directory has on this node, if it has one here.
        gateways: the selector for the actor's gateways; None means to look them up on first use.
    Attributes:
        spec: the actor's spec. A pickled copy omits the initial state, the code and the ``env_vars``.
        method_suffix: the suffix of method names that selects this actor within a pool; empty for a stand-alone actor.
        async_calls_in_flight: the number of calls from event loops that are in flight through this reference.
    """

    method_suffix = ""
    async_calls_in_flight = 0

    def __init__(
        self, name: str, spec: ActorSpec, directory_name: str, gateways: GatewaySelector | None = None
    ) -> None:
        self.name = name
        self.spec = spec
        self._given_home = directory_name
        self._selector = gateways
        self._is_original = gateways is not None
        if gateways is not None:
            vars(self)["_home"] = directory_name

    def __reduce__(self) -> Any:
        spec = replace(self.spec, first=b"", code=NO_CODE, present=NO_CODE, regions=())
        # Another actor may store the handle. An unpickled one stays as it is, because stored digests cover its spec.
        if self._is_original and spec.ray.runtime_env:
            spec = _without_variables(spec)
        return ActorRef, (self.name, spec, vars(self).get("_home", self._given_home))

    @property
    def log(self) -> ActorRef:
        """The reference to the owner of the actor's log and processes: the actor itself, or its pool."""
        return self

    @cached_property
    def _home(self) -> str:
        """The name of the actor's shared-memory directory on this node.

        The name given to the constructor is checked first, because the reference may come from another node or the
        actor may have stopped since.
        """
        try:
            given = LogDirectory(self._given_home)
            # Nodes in containers may share /dev/shm, so the directory may be that of another node.
            if given.segments.has_active_set and not given.membership.is_in_other_pid_namespace:
                return self._given_home
        except UntrustedPath:  # another user owns the directory; with Ray, the actor is still reachable over TCP
            if not ray.is_initialized():
                raise
        return self.gateways.spec.shared_memory_name(self.name, this_node_id())

    def log_directory(self) -> LogDirectory:
        """Return the actor's shared-memory directory on this node.

        Raises:
            EnvironmentProblem: this node hosts no part of the actor, or does so in another PID namespace.
        """
        log_directory = LogDirectory(self._home)
        if log_directory.membership.is_in_other_pid_namespace:
            raise EnvironmentProblem(
                f"{self.name!r} runs in another PID namespace; to join it, run this program in the container of its "
                "Ray node, or share that container's PID namespace"
            )
        if not (log_directory.segments.has_active_set and log_directory.membership.ids):
            raise EnvironmentProblem(f"{self.name!r} is on another node; only processes on that node can join it")
        return log_directory

    @cached_property
    def callers(self) -> SessionPool:
        """This process's sessions with the actor's log."""
        forbid_call_in_method()
        if (shared := shared_session_pool(self.spec.birth)) is not None:
            return shared
        directory_name = self._home
        # Fall back to TCP if the actor is on another node, in another container, or belongs to another user.
        with contextlib.suppress(EnvironmentProblem, PermissionError):
            self.log_directory()
            return local_session_pool(self.name, self.spec.birth, directory_name)
        gateways = self.gateways
        dialer = remote_dialer(self.name, self.spec.birth, gateways.query("shares"), gateways.known_gateways)
        dialer.source = gateways.position
        callers = SessionPool(self.name, dialer, instance_id=self.spec.birth)
        # A port may have been closed only for the moment, so the next handle probes it again.
        return callers if isinstance(dialer, TunnelDialer) else share_session_pool(self.spec.birth, callers)

    @property
    def gateways(self) -> GatewaySelector:
        """The selector for the actor's gateways. It is looked up again after this process has reconnected to Ray.

        Raises:
            ActorStopped: the actor was stopped, even if a newer actor has its name.
        """
        forks.require_ray()
        selector = self._selector
        if selector is None or selector.connection != connection():
            if selector is not None and selector.is_local:
                # Raise now if the local actor is gone. If Ray has ended, the lookup below would start a new Ray.
                self._check_directory()
            forbid_call_in_method()
            self._selector = selector = find_gateways(self.name, self.spec.birth)
            vars(self).setdefault("_home", selector.spec.shared_memory_name(self.name, this_node_id()))
        return selector

    def require_gateways(self) -> GatewaySelector:
        """Contact the actor's gateways, and return their selector.

        Raises:
            ActorStopped: the gateways are dead.
        """
        gateways = self.gateways
        try:
            gateways.select()
        except RayActorError:
            raise ActorStopped from None
        return gateways

    def follow(self, timeout: float | None = None) -> ActorRef:
        """Return the actor's reference after any move, or raise ActorStopped, MajorityLost or Moved if it is gone.

        A stand-alone actor never moves, so this checks only what is known without waiting for a response.
        """
        gateways = self.gateways
        gateways.check_alive()
        if gateways.is_local:
            self._check_directory()
        return self

    def _check_directory(self) -> None:
        """Raise if this node's directory shows that the actor is gone. A multi-node actor may outlive the directory."""
        try:
            LogDirectory(self._home).check_available()
        except DirectoryGone:
            if not (ray.is_initialized() and (self.spec.has_memory_actors or self._has_spread())):
                raise ActorStopped from None

    def _has_spread(self) -> bool:
        return self.spec.may_spread and forks.has_ray() and has_spread(self.spec.birth)

    def transaction_obstacle(self, first: ActorRef) -> str:
        """Return why this actor cannot be in one transaction with ``first``, and the fix; empty if it can."""
        return (
            "it is stand-alone. Create all the actors with the same pool= and storage path "
            "(if it was moved out of its pool, use rayrdma.send instead)"
        )

    def is_moving_to_storage(self) -> bool:
        """Return whether an unfinished move has stored this actor as a stand-alone one, which has its own owner."""
        return False

    def fetch_full_spec(self) -> ActorSpec:
        """Fetch the actor's full spec, including the initial state that a new replica needs.

        Raises:
            ActorStopped: the actor no longer exists.
        """
        description, *_ = self.require_gateways().query("describe", FORMAT, True)
        return spec_from_response(self.name, description)

    def addressed(self, call: WaitCall) -> WaitCall:
        """Return a wait request with its method name addressed to this actor."""
        return msgspec.structs.replace(call, method=call.method + self.method_suffix)

    def wait(self, call: WaitCall, timeout: float) -> Any:
        """Block until the result of a read differs from the one that ``call`` has already seen, and return it.

        Raises:
            GetTimeoutError: the result has not changed within ``timeout`` seconds.
        """
        return self.callers.wait(self.addressed(call), timeout)

    async def wait_async(self, call: WaitCall) -> Any:
        """Wait until the result of a read changes and return it, without blocking the event loop."""
        return await self.callers.wait_async(self.addressed(call))

    def status(self) -> Status:
        """Return the actor's current status from a gateway. Raise ActorStopped if the actor was stopped."""
        try:
            return self.gateways.query("status", self.method_suffix[1:])  # type: ignore[no-any-return]
        except ActorDiedError:
            raise ActorStopped from None

    def stop(self, keeps_storage: bool = False, is_graceful: bool = False) -> None:
        """Stop the actor for all of its callers. Do nothing if it has already been stopped.

        Args:
            keeps_storage: whether a stored actor can be restored afterwards. Otherwise it is stopped permanently.
                If True, an actor without storage counts as lost.
            is_graceful: whether its finalizers run first.
        """
        on_stopped(self.name)
        if not keeps_storage and forks.has_ray():  # the manager does this too, but may have been lost
            head().wait_until_reachable()
            forget_log(self.name, self.spec)
        try:
            manager = self.gateways.manager
            head().wait_until_reachable()
            if is_graceful:
                _finalize(manager)
            if keeps_storage:
                stopped = manager.__ray_call__.remote(methodcaller("_release_resources"))
            else:
                stopped = manager.stop.remote()
            ray.get(stopped, timeout=SHUTDOWN_TIMEOUT_S)
        except ActorStopped:
            return
        # The manager's node is busy or lost, and Ray may need a minute to restart the manager. Clean up from here.
        except (ActorDiedError, GetTimeoutError):
            with contextlib.suppress(ValueError):
                # If the name now belongs to a newer actor, this one was stopped earlier. Leave the newer one alone.
                if ray.get_actor(self.name, namespace=NAMESPACE) != manager:
                    return
            stop_helper_actors(self.name, manager)
            delete_spec(self.spec)
            if (storage := self.gateways.spec.storage) is not None and not keeps_storage:
                end_epoch(storage, self.spec.origin)
        except RayTaskError as error:  # raise the manager's one-line error without Ray's traceback
            raise error.cause from None
        ray.kill(manager)
        LogDirectory(self._home).remove()
        close_sessions_of_stopped_actors()
        # The call above does not wait to learn that an actor on another node has stopped.
        if (callers := vars(self).get("callers")) is not None:
            callers.close()


def _finalize(manager: Any) -> None:
    if not ray.get(manager.may_have_finalizers.remote(), timeout=SHUTDOWN_TIMEOUT_S):
        return
    if failures := ray.get(manager.finalize.remote(), timeout=FINALIZER_TIMEOUT_S + 2 * SHUTDOWN_TIMEOUT_S):
        logger.warning("%s", failures)


def find_global_actor(name: str, running: Collection[str]) -> ActorRef | None:
    """Return the running actor of this name if it is visible from every namespace, or else None.

    Such an actor was created without a name, or by a release that had no namespaces.

    Args:
        name: the name without a namespace.
        running: the names of rayrdma's running Ray actors.
    """
    ref = find_running_actor(name) if name in running else None
    return ref if ref is not None and ref.spec.namespace is None else None


def find_running_actor(name: str, listed: Collection[str] | None = None) -> ActorRef:
    """Return a reference to the running stand-alone actor or pool with this full name.

    Args:
        listed: the names of its Ray actors, if the caller has just listed them.
    Raises:
        UsageError: the caller is a replicated method.
        ValueError: no such actor is running. `ray.get_actor` raises the same type.
    """
    forbid_call_in_method()
    forks.require_ray()
    head().wait_until_reachable()
    try:
        manager = ray.get_actor(name, namespace=NAMESPACE)
    except ValueError as error:
        raise ValueError(f"there is no replicated actor {name!r}") from error
    return ref_from_gateways(name, GatewaySelector(name, manager, listed))


def _without_variables(spec: ActorSpec) -> ActorSpec:
    ray_settings, storage = spec.ray.with_env_vars({}), spec.storage
    if storage is not None and storage.settings is not None:
        storage = replace(storage, settings=msgspec.structs.replace(storage.settings, ray=ray_settings))
    return replace(spec, ray=ray_settings, storage=storage)


def ref_from_gateways(name: str, gateways: GatewaySelector) -> ActorRef:
    """Return a reference to the actor whose gateways have just been found."""
    return ActorRef(name, gateways.spec, gateways.spec.shared_memory_name(name, this_node_id()), gateways)
