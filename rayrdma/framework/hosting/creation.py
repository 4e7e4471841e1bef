"""Creates a stand-alone actor or a pool. This runs in the creator's process, and `manager_actor` lists the steps."""

from __future__ import annotations

import contextlib
import time
import uuid
from dataclasses import replace
from typing import Any

import ray
from ray.exceptions import (
    ActorDiedError,
    ActorUnschedulableError,
    RayActorError,
    RayError,
    RuntimeEnvSetupError,
)
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayrdma.framework.caller.refs.actor_ref import ActorRef, find_global_actor, ref_from_gateways
from rayrdma.framework.caller.refs.exit_snapshots import snapshot_at_exit
from rayrdma.framework.caller.refs.gateway_selector import GatewaySelector
from rayrdma.framework.caller.refs.ray_actors import NO_MANAGER, SHUTDOWN_TIMEOUT_S, stop_helper_actors
from rayrdma.framework.hosting.manager_actor import ObjectManagerActor
from rayrdma.framework.hosting.replica_actor import assign_replicas, start_replica_actors
from rayrdma.framework.hosting.reservation import (
    environment_options,
    manager_resources,
    nodes_with_free_resources,
    replica_resources,
)
from rayrdma.framework.node.port_check import PORT_CONNECT_TIMEOUT_S, check_ports_reachable
from rayrdma.framework.node.transport import VERBS
from rayrdma.framework.persistence.records import read_intact_description
from rayrdma.framework.persistence.storage_config import warn_not_stored
from rayrdma.framework.replica.directory_protocol import Directory
from rayrdma.framework.spec.actor_spec import ActorSpec, NotRestored
from rayrdma.framework.spec.job_environment import NO_ENVIRONMENT, names_in
from rayrdma.framework.spec.names import full_name
from rayrdma.framework.spec.own_variables import recognize_variables
from rayrdma.framework.spec.spec_store import delete_spec, store_spec
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.system.ray_support.hash_seed import default_hash_seed
from rayrdma.system.ray_support.nodes import (
    NAMESPACE,
    actor_names,
    actors_of,
    explain_lost_nodes,
    pinned_actor_options,
    this_node_id,
)
from rayrdma.system.steady_clock import monotonic

CREATION_ATTEMPTS = 3
"""How often a creation is attempted if the manager that has the name exits each time before it responds."""
NAME_RELEASE_TIMEOUT_S, NAME_RELEASE_POLL_S = 3 * SHUTDOWN_TIMEOUT_S, 0.05
"""How long a creator waits for a manager that has given up to clean up and exit, and the interval between checks."""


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
    short_name = name
    name = full_name(spec.namespace or "", short_name)
    running = actor_names()
    is_new = name not in running
    if is_new and get_if_exists and (existing := find_global_actor(short_name, running)) is not None:
        return require_class(existing, spec.kind)
    spec = _with_environment(replace(spec, name=name), is_new)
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
        spec = replace(spec, birth=uuid.uuid4().hex)
        running = actor_names()
        is_new = name not in running
    if ref.spec.birth != spec.birth:  # another creator has won, so nobody needs this spec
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
        snapshot_at_exit(name)
    # An unnamed actor (namespace None) gets no notice, because nobody expects to find it in a later cluster.
    elif is_new and spec.namespace is not None and not meant_to_end:
        warn_not_stored(name)
    return ref


def _with_environment(spec: ActorSpec, is_new: bool) -> ActorSpec:
    """Return the spec with the actor's hash seed and environment: those stored, else its former pool's or the job's.

    Raises:
        NotRestored: the actor is not running, and its storage cannot be read. Another seed might change its behaviour.
    """
    if not spec.replicas:  # the replicas of a group run in the user's processes
        return spec
    try:
        stored = None if spec.storage is None else read_intact_description(spec.storage.place)
    except EnvironmentProblem as error:
        if is_new:
            raise NotRestored(str(error)) from error
        stored = None
    hash_seed = (stored and stored.hash_seed) or spec.hash_seed or default_hash_seed(spec.ray.env_vars)
    runtime_env = ray.get_runtime_context().runtime_env
    of_job = names_in(runtime_env)
    if stored is not None and stored.variables:
        # A value in the actor's own options wins, which is how a key is rotated. The manager refuses a missing one.
        lacking = {name: hashed for name, hashed in stored.variables.items() if name not in spec.ray.env_vars}
        recognized = recognize_variables(lacking, runtime_env.get("env_vars") or {})
        spec = replace(spec, ray=spec.ray.with_env_vars(spec.ray.env_vars | recognized))
    if stored is not None and stored.environment is not None:
        environment = stored.environment
    else:
        environment = of_job if spec.environment == NO_ENVIRONMENT else spec.environment
    return replace(spec, hash_seed=hash_seed, environment=environment, missing=environment.without(of_job))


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
        return ref_from_gateways(name, GatewaySelector(name, manager))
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
