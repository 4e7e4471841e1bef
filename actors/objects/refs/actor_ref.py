"""The reference to a replicated actor, and the functions that create a stand-alone one or find it by name.

A reference (`ActorRef`) is a log and an actor id. Calls use its sessions with the replicas. Queries about
the actor go to its gateways. A restore from storage or a move out of a pool gives the actor a new log, and
``resolve`` in ``directory/recovery.py`` then returns the new reference.

Everything runs on the calling thread, without locks. Both are looked up on first use and then cached.
"""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Collection
from dataclasses import replace
from operator import methodcaller
from typing import Any

import msgspec
import ray
from ray.exceptions import (
    ActorDiedError,
    ActorUnschedulableError,
    GetTimeoutError,
    RayActorError,
    RayError,
    RayTaskError,
    RuntimeEnvSetupError,
)
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.actors.objects.client.placement_dialers import remote_dialer
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.code.bundle import NO_CODE
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.hosting.manager_actor import ObjectManagerActor
from rayrdma.actors.objects.hosting.placement import NO_MANAGER, SHUTDOWN_TIMEOUT_S, stop_helper_actors
from rayrdma.actors.objects.hosting.replica_actor import assign_replicas, start_replica_actors
from rayrdma.actors.objects.hosting.reservation import (
    environment_options,
    manager_resources,
    nodes_with_free_resources,
    replica_resources,
)
from rayrdma.actors.objects.hosting.spec_store import delete_spec, store_spec
from rayrdma.actors.objects.node.errors import ActorStopped, DirectoryGone
from rayrdma.actors.objects.node.log_directory import LogDirectory
from rayrdma.actors.objects.node.port_check import PORT_CONNECT_TIMEOUT_S, check_ports_reachable
from rayrdma.actors.objects.node.transport import VERBS
from rayrdma.actors.objects.persistence.ownership import end_epoch
from rayrdma.actors.objects.persistence.records import stored_hash_seed
from rayrdma.actors.objects.persistence.storage_config import warn_if_storage_differs, warn_not_stored
from rayrdma.actors.objects.refs.endpoints import close_sessions_of_stopped_actors, local_session_pool
from rayrdma.actors.objects.refs.exit_snapshots import snapshot_at_exit
from rayrdma.actors.objects.refs.gateway_selector import GatewaySelector, find_gateways
from rayrdma.actors.objects.replica.directory_protocol import Directory
from rayrdma.actors.objects.replica.status import Status
from rayrdma.actors.objects.spec.actor_spec import ActorSpec, NotRestored, spec_from_response
from rayrdma.actors.objects.spec.names import full_name
from rayrdma.actors.ray_support.hash_seed import default_hash_seed
from rayrdma.actors.ray_support.head import head
from rayrdma.actors.ray_support.nodes import (
    NAMESPACE,
    actor_names,
    actors_of,
    connection,
    explain_lost_nodes,
    pinned_actor_options,
    this_node_id,
)
from rayrdma.actors.ray_support.spread_record import has_spread
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.state_machine.context import forbid_call_in_method
from rayrdma.steady_clock import monotonic
from rayrdma.transports.ownership import UntrustedPath
from rayrdma.version import FORMAT

CREATION_ATTEMPTS = 3
"""How often a creation is attempted if the manager that has the name exits each time before it responds."""
NAME_RELEASE_TIMEOUT_S, NAME_RELEASE_POLL_S = 3 * SHUTDOWN_TIMEOUT_S, 0.05
"""How long a creator waits for a manager that has given up to clean up and exit, and the interval between checks."""


class ActorRef:
    """A picklable reference to one replicated actor. On the actor's own node it works without any request to Ray.

    Nothing is looked up until the reference is used. It may be part of another actor's state, and unpickling that state
    must give the same result on every replica. The subclass for pooled actors has the same interface.

    Args:
        name: the actor's full name.
        directory_name: the name that the actor's shared-memory directory has on this node, if it has one here.
        gateways: the selector for the actor's gateways; None means to look them up on first use.
    Attributes:
        spec: the actor's spec. A pickled copy omits the initial state and the code.
        method_suffix: the suffix of method names that selects this actor within a pool; empty for a stand-alone actor.
        async_calls_in_flight: the number of calls from event loops that are in flight through this reference.
    """

    method_suffix = ""
    async_calls_in_flight = 0

    def __init__(
        self, name: str, spec: ActorSpec, directory_name: str, gateways: GatewaySelector | None = None
    ) -> None:
        self.name, self.spec, self._given_home, self._selector = name, spec, directory_name, gateways
        if gateways is not None:
            vars(self)["_home"] = directory_name

    def __reduce__(self) -> Any:
        spec = replace(self.spec, first=b"", code=NO_CODE, present=NO_CODE, regions=())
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
            if LogDirectory(self._given_home).segments.has_active_set:
                return self._given_home
        except UntrustedPath:  # another user owns the directory; with Ray, the actor is still reachable over TCP
            if not ray.is_initialized():
                raise
        return self.gateways.spec.shared_memory_name(self.name, this_node_id())

    def log_directory(self) -> LogDirectory:
        """Return the actor's shared-memory directory on this node.

        Raises:
            EnvironmentProblem: this node hosts no part of the actor.
        """
        log_directory = LogDirectory(self._home)
        if not (log_directory.segments.has_active_set and log_directory.membership.ids):
            raise EnvironmentProblem(f"{self.name!r} is on another node; only processes on that node can join it")
        return log_directory

    @cached_property
    def callers(self) -> SessionPool:
        """This process's sessions with the actor's log."""
        forbid_call_in_method()
        directory_name = self._home
        # Fall back to TCP if the actor is on another node or belongs to another user.
        with contextlib.suppress(EnvironmentProblem, PermissionError):
            self.log_directory()
            return local_session_pool(self.name, self.spec.birth, directory_name)
        gateways = self.gateways
        dialer = remote_dialer(self.name, self.spec.birth, gateways.query("shares"), gateways.known_gateways)
        dialer.source = gateways.position
        return SessionPool(self.name, dialer, birth=self.spec.birth)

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

    def stop(self, keeps_storage: bool = False) -> None:
        """Stop the actor for all of its callers. Do nothing if it has already been stopped.

        Args:
            keeps_storage: whether a stored actor can be restored afterwards. Otherwise it is stopped permanently.
        """
        try:
            manager = self.gateways.manager
            head().wait_until_reachable()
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
        # The call above closes only the sessions of local actors, so close those over TCP to another node here.
        if (callers := vars(self).get("callers")) is not None:
            callers.close()


def find_global_actor(name: str, running: Collection[str]) -> ActorRef | None:
    """Return the running actor of this name if it is visible from every namespace, or else None.

    Such an actor was created without a name, or by a release that had no namespaces.

    Args:
        name: the name without a namespace.
        running: the names of rayrdma's running Ray actors.
    """
    ref = find_running_actor(name) if name in running else None
    return ref if ref is not None and ref.spec.namespace is None else None


def find_running_actor(name: str) -> ActorRef:
    """Return a reference to the running stand-alone actor or pool with this full name.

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
    return _ref_from_gateways(name, GatewaySelector(name, manager))


def _ref_from_gateways(name: str, gateways: GatewaySelector) -> ActorRef:
    return ActorRef(name, gateways.spec, gateways.spec.shared_memory_name(name, this_node_id()), gateways)


def create_actor(
    name: str,
    spec: ActorSpec,
    directory: Directory,
    get_if_exists: bool,
    meant_to_end: bool = False,
) -> ActorRef:
    """Create a stand-alone actor or a pool, and return a reference to it. A stored one is restored.

    Args:
        name: the actor's name without its namespace, which is in ``spec``.
        directory: lets the actor's processes find and create other actors.
        get_if_exists: whether to return an existing actor of this name instead of raising ValueError.
        meant_to_end: whether to omit the notice that an actor without storage ends with its Ray cluster.
    Raises:
        EnvironmentProblem: a node was lost during the creation, or the actor cannot be restored from storage.
        UsageError: an actor of another class has the name.
        ValueError: a running actor has the name. Ray raises the same type for its own actors.
    """
    running, short_name, name = actor_names(), name, full_name(spec.namespace or "", name)
    is_new = name not in running
    if is_new and get_if_exists and (existing := find_global_actor(short_name, running)) is not None:
        return require_class(existing, spec.kind)
    spec = _with_hash_seed(spec, is_new)
    if is_new:
        spec = replace(spec, machines=nodes_with_free_resources(spec))
    for attempts_left in reversed(range(CREATION_ATTEMPTS)):
        # Ray actors that a predecessor of this name has left behind would be adopted, but serve another log.
        if is_new and any(each.startswith(f"{name}/") for each in running):
            stop_helper_actors(name, NO_MANAGER)
        try:
            ref = _start_ray_actors(name, spec, directory, get_if_exists, is_new)
            break
        except Exception as error:
            delete_spec(spec)
            # The manager was restarted before the log existed and gave up, or it was another caller's and has been
            # refused, lost or stopped. Try again, under a new instance id.
            if not (attempts_left and isinstance(error, ActorDiedError) and not error.actor_init_failed):
                raise
        spec, running = replace(spec, birth=uuid.uuid4().hex), actor_names()
        is_new = name not in running
    if ref.spec.birth != spec.birth:
        delete_spec(spec)
    require_class(ref, spec.kind)
    if is_new and ref.spec.machines[0] == this_node_id():
        try:
            _check_no_firewall(ref)
        except EnvironmentProblem:  # the nodes cannot reach each other's ports, so the actor would never respond
            if spec.storage is None:
                ref.stop()
            else:  # tear down by hand, because `stop` would delete the stored state that has just been restored
                stop_helper_actors(name, ref.gateways.manager)
                log_directory = ref.log_directory()
                ray.kill(ref.gateways.manager)
                log_directory.remove()
                delete_spec(spec)
            raise
    if spec.storage is not None:
        warn_if_storage_differs(name, ref.spec.storage, spec.storage)
        snapshot_at_exit(name)
    # An unnamed actor (namespace None) gets no notice, because nobody expects to find it in a later cluster.
    elif is_new and spec.namespace is not None and not meant_to_end:
        warn_not_stored(name)
    return ref


def _with_hash_seed(spec: ActorSpec, is_new: bool) -> ActorSpec:
    """Return the spec with the actor's hash seed: the stored one, else its former pool's, else the default.

    Raises:
        NotRestored: the actor is not running, and its storage cannot be read. Another seed might change its behaviour.
    """
    if not spec.replicas:  # the replicas of a group run in the user's processes
        return spec
    try:
        stored = "" if spec.storage is None else stored_hash_seed(spec.storage.place)
    except EnvironmentProblem as error:
        if is_new:
            raise NotRestored(str(error)) from error
        stored = ""
    return replace(spec, hash_seed=stored or spec.hash_seed or default_hash_seed(spec.ray.env_vars))


def _check_no_firewall(ref: ActorRef) -> None:
    """Raise EnvironmentProblem if a new actor's node responds through Ray, but its port is unreachable.

    A node or process that has just failed is no error: the actor survives that, and others may be using it already.
    """
    try:
        shares = ref.log_directory().segments.shares
    except EnvironmentProblem:  # this node has already lost its share
        return
    try:
        check_ports_reachable(shares)
    except EnvironmentProblem:
        listening = []
        for call in [host.where.remote() for host in actors_of(ref.name, r"/memory-\d+").values()]:
            with contextlib.suppress(RayError):
                listening.append(ray.get(call, timeout=PORT_CONNECT_TIMEOUT_S))
        check_ports_reachable(tuple(share for share in shares if (share.machine, share.address) in listening))


def _start_ray_actors(
    name: str,
    spec: ActorSpec,
    directory: Directory,
    get_if_exists: bool,
    is_new: bool,
) -> ActorRef:
    """Start an actor's manager and replicas unless they exist, and return a reference once a gateway responds.

    Args:
        is_new: whether the name was free a moment ago. Only then does the manager's death stop its Ray actors.
    """
    environment = environment_options(spec)
    options = pinned_actor_options(spec.machines[0]) | {"get_if_exists": get_if_exists} | environment
    # Use soft affinity, so that Ray restarts the manager on another node if this one is lost.
    if spec.has_memory_actors or spec.may_spread:
        # Ray ignores the strategy when it first places an actor that requests no resources. So request one byte.
        options |= {"scheduling_strategy": NodeAffinitySchedulingStrategy(spec.machines[0], soft=True), "memory": 1}
    options |= manager_resources(spec)
    try:
        manager = ObjectManagerActor.options(name=name, **options).remote(name, store_spec(spec), directory)
    except ValueError as error:
        if spec.ray.runtime_env and name not in actor_names():  # Ray raises this type for both causes
            raise _runtime_env_error(name, error) from error
        raise name_taken_error(name) from error
    # Start the replicas in parallel with the manager. The manager starts them if a restore or a device may fail.
    if is_new and spec.storage is None and spec.transport != VERBS:
        assignment = assign_replicas(name, spec, dict(enumerate(spec.machines)), spec.machines[0])
        start_replica_actors(name, assignment, directory, **environment, **replica_resources(spec))
    try:
        return _ref_from_gateways(name, GatewaySelector(name, manager))
    except (RayActorError, ActorUnschedulableError):
        # Wait even if the manager was another caller's, so that the next attempt finds the name free. Then clean up
        # after a failed creation, but leave another actor's replicas and memories alone.
        if _wait_for_free_name(name, manager) and is_new:
            stop_helper_actors(name, manager)
        with explain_lost_nodes(spec.machines, f"{name!r} was being created"):
            raise
    except NotRestored:
        stop_helper_actors(name, manager)
        ray.kill(manager)
        raise
    except RuntimeEnvSetupError as error:
        stop_helper_actors(name, manager)
        raise _runtime_env_error(name, error) from error


def _runtime_env_error(name: str, error: Exception) -> UsageError:
    cause = str(error).strip().rpartition("\n")[2].rstrip(".")
    return UsageError(f"Ray cannot set up the runtime_env of {name!r}: {cause}; correct it")


def _wait_for_free_name(name: str, manager: Any) -> bool:
    """Wait until a failed manager has exited, and return whether its name is free."""
    deadline = monotonic() + NAME_RELEASE_TIMEOUT_S
    try:
        while ray.get_actor(name, namespace=NAMESPACE) == manager and monotonic() < deadline:
            time.sleep(NAME_RELEASE_POLL_S)
    except ValueError:
        return True
    return False


def name_taken_error(name: str) -> ValueError:
    """Return the error for a name that is already taken. It is a ValueError, as for Ray's own actors."""
    return ValueError(f"there is a replicated actor {name!r} already; pass get_if_exists=True to get it")


def require_class(ref: ActorRef, kind: str) -> ActorRef:
    """Return the reference if its actor has the expected class, and raise UsageError otherwise."""
    if ref.spec.kind != kind:
        raise UsageError(f"{ref.name!r} is the name of a {ref.spec.kind}, not of a {kind}; use another name")
    return ref
