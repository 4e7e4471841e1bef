"""Selects the gateway to which a process sends its queries about an actor, and switches when that one fails.

A gateway is one of the Ray actors that host the actor: the actor's manager, or a host of one of its replicas. Selection
runs on the calling thread, as part of a query. There is no lock: the choice is replaced by a single assignment.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Collection
from enum import IntEnum
from typing import Any, NamedTuple

import ray
from ray.exceptions import ActorUnschedulableError, RayActorError, RayError

from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.node.errors import ActorStopped, DirectoryGone
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.spec.actor_spec import ActorSpec, ManagerUnavailable, spec_from_response
from rayrdma.system.process.omega import is_process_running, pid_namespace
from rayrdma.system.ray_support.head import get, head
from rayrdma.system.ray_support.nodes import NAMESPACE, connection, this_node_id
from rayrdma.system.steady_clock import monotonic
from rayrdma.version import FORMAT

SINGLE_NODE_SELECTION_WINDOW_S, MULTI_NODE_SELECTION_WINDOW_S = 0.01, 1.0
"""After the first gateway has responded, how long to wait for a better one: for single-node and multi-node actors."""
GATEWAY_CHECK_INTERVAL_S = 0.005
"""The minimum interval between checks that the selected local gateway's process is still running."""
RESELECT_INTERVAL_S, RESELECT_TIMEOUT_S = 5.0, 0.1
"""While the manager or a remote gateway is selected: the interval between searches for a better one, and their timeout.
"""
WITHOUT_MANAGER_TIMEOUT_S = 2.0
"""How long the replicas' gateways have to respond once the manager has reported that it cannot restart."""
QUERY_RETRY_DELAY_S = 0.1
"""The pause before the gateways are queried again, if none of them has the log's directory."""
NODE_LOST_MESSAGE = "the actor was lost with its node"


class GatewayRank(IntEnum):
    """How suitable a gateway is for this process's queries. Lower is better."""

    LOCAL_REPLICA = 0
    LOCAL_MANAGER = 1
    """Worse than a local replica: the manager hosts the first leader, which a long method keeps busy."""
    REMOTE_MANAGER = 2
    """Better than a remote replica: if the manager's node is lost, Ray restarts it elsewhere and retries its calls."""
    REMOTE_REPLICA = 3


class GatewayCandidate(NamedTuple):
    """A gateway that has responded to a selection.

    Attributes:
        actor: the gateway's Ray actor handle.
        pid: the gateway's process id, or 0 if it is on another node or in another PID namespace.
    """

    actor: Any
    pid: int


class GatewaySelector:
    """Selects among the gateways of one actor. The constructor blocks until a gateway has responded.

    Args:
        name: the actor's full name.
        manager: the Ray actor handle of the actor's manager.
        listed: the names of the actor's Ray actors, if the caller has just listed them.
    Attributes:
        spec: the actor's spec, as a gateway last reported it.
        connection: identifies the connection to Ray through which the gateways were found.
    Raises:
        RayActorError: the manager has died, for example because the actor could not be created.
        EnvironmentProblem: the actor runs on an incompatible version of rayrdma.
    """

    spec: ActorSpec

    def __init__(self, name: str, manager: Any, listed: Collection[str] | None = None) -> None:
        self.name = name
        self.manager = manager
        self._next_check_at = 0.0
        self._replica_gateways: list[Any] = []
        self._is_dead = False
        self.select(listed=listed)
        self.connection = connection()
        self._log_directory = LogDirectory(self.spec.shared_memory_name(name, this_node_id()))

    @property
    def is_local(self) -> bool:
        """Whether the selected gateway is on this node, and in this PID namespace."""
        return bool(self._selected.pid)

    @property
    def known_gateways(self) -> list[Any]:
        """The gateways as of the last selection, with the manager first."""
        return [self.manager, *self._replica_gateways]

    @property
    def position(self) -> int:
        """The selected gateway's position in `known_gateways`, or 0 if it is no longer listed."""
        return next((index for index, each in enumerate(self.known_gateways) if each is self._selected.actor), 0)

    def current(self) -> Any:
        """Return the Ray actor to send queries to. First select again if its process has died or is suspended."""
        if (now := monotonic()) > self._next_check_at:
            actor, pid = self._selected
            self._next_check_at = now + GATEWAY_CHECK_INTERVAL_S
            gone = pid and (not is_process_running(pid) or self._log_directory.vacated)
            # Ray never restarts a replica whose node is lost, so calls sent to it would fail. Check it first.
            is_silent = not pid and actor is not self.manager and not _responds(actor)
            if gone or is_silent or ((actor is self.manager or not pid) and now > self._next_reselect_at):
                try:
                    self.select(None if gone else RESELECT_TIMEOUT_S)
                except RayActorError:  # the actor was stopped; calls to the dead gateway will raise that error
                    self._is_dead = True
        return self._selected.actor

    def check_alive(self) -> None:
        """Raise ActorStopped if the gateways are known to be dead. A working gateway is not contacted to find out."""
        self.current()
        if self._is_dead:
            raise ActorStopped

    def query(self, method: str, *args: Any) -> Any:
        """Call a gateway's method that reads the log's directory. If that node's /dev/shm was emptied, try the others.

        Raises:
            ActorDiedError: the actor was stopped, or no node has its log any more.
        """
        with contextlib.suppress(RayActorError, ActorUnschedulableError):
            return get(getattr(self.current(), method).remote(*args))
        # Under another manager, the gateways belong to a newer actor. This one soon recreates its directory, or exits.
        while (gateways := gateways_of(self.name)).get(self.name) == self.manager:
            for gateway in gateways.values():
                try:
                    return get(getattr(gateway, method).remote(*args))
                except (RayActorError, ActorUnschedulableError) as error:
                    if gateway == self.manager and not isinstance(error, DirectoryGone):
                        raise ActorStopped from None
            time.sleep(QUERY_RETRY_DELAY_S)
        raise ActorStopped

    def select(self, timeout: float | None = None, listed: Collection[str] | None = None) -> None:
        """Query all gateways, and select the one with the best `GatewayRank` among those that respond.

        Args:
            timeout: seconds after which to keep the current gateway if none has responded. None waits for a response.
            listed: as for the constructor.
        Raises:
            RayActorError: the manager is dead, so the actor no longer exists.
            ManagerUnavailable: the manager cannot restart yet, and no other gateway responds.
        """
        unavailable: ManagerUnavailable | None = None
        found: dict[GatewayRank, GatewayCandidate] = {}
        # Pass ``format`` by keyword. If this rayrdma version cannot load the manager's class, Ray rejects positional
        # arguments, and the version mismatch would not be reported.
        pending = {self.manager.describe.remote(format=FORMAT): self.manager}
        # Listing the gateways needs Ray's head. If it is down, reuse the known ones, so that calls keep working.
        if head().is_reachable():
            gateways = gateways_of(self.name, listed)
            self._replica_gateways = [actor for name, actor in gateways.items() if name != self.name]
        # No retries: Ray prints a warning for each retry, and a dead replica host can simply be skipped.
        for actor in self._replica_gateways:
            pending[actor.describe.options(max_task_retries=0).remote(format=FORMAT)] = actor
        deadline = None if timeout is None else monotonic() + timeout
        while pending and not (found and self._is_best(min(found))):
            ready, _ = ray.wait(list(pending), timeout=1.0 if deadline is None else max(0.0, deadline - monotonic()))
            if not ready and deadline is None:
                head().check()
                continue
            if not ready:
                break
            actor = pending.pop(ready[0])
            try:
                description, node, *process = ray.get(ready[0])  # other releases report less
            except (RayActorError, ActorUnschedulableError) as error:
                if actor is not self.manager:
                    continue
                if isinstance(error, ActorUnschedulableError):
                    raise ActorStopped(NODE_LOST_MESSAGE) from error
                raise
            if isinstance(description, ManagerUnavailable):  # the other gateways can serve calls without the manager
                unavailable = description
                deadline = deadline or monotonic() + WITHOUT_MANAGER_TIMEOUT_S
                continue
            spec = spec_from_response(self.name, description)
            # Skip a gateway with another instance id: it belongs to a newer actor that has the same name.
            if spec.birth != getattr(self, "spec", spec).birth:
                continue
            self.spec = spec
            deadline = deadline or monotonic() + (
                SINGLE_NODE_SELECTION_WINDOW_S if len(self.spec.machines) == 1 else MULTI_NODE_SELECTION_WINDOW_S
            )
            # A driver in another container, or behind Ray Client, has the node's id but cannot use its pids.
            is_local = node == this_node_id() and process[1:] == [pid_namespace()]
            is_manager = actor is self.manager
            local_rank, remote_rank = (
                (GatewayRank.LOCAL_MANAGER, GatewayRank.REMOTE_MANAGER)
                if is_manager
                else (GatewayRank.LOCAL_REPLICA, GatewayRank.REMOTE_REPLICA)
            )
            candidate = GatewayCandidate(actor, process[0] if is_local else 0)
            found.setdefault(local_rank if is_local else remote_rank, candidate)
        if unavailable is not None and not found and timeout is None:
            raise unavailable
        if found or timeout is None:
            self._selected = found[min(found)]
        self._next_reselect_at = monotonic() + RESELECT_INTERVAL_S

    def _is_best(self, rank: GatewayRank) -> bool:
        """Return whether no gateway of a better rank can exist. If so, do not wait for others, which may be lost."""
        if rank is GatewayRank.REMOTE_MANAGER:
            return not LogDirectory(self.spec.shared_memory_name(self.name, this_node_id())).membership.has_ids
        if rank is GatewayRank.LOCAL_MANAGER:
            return self.spec.replicas <= len(self.spec.machines)
        return rank is GatewayRank.LOCAL_REPLICA


def _responds(gateway: Any) -> bool:
    try:  # no rayrdma has format 0, so the response is short
        ray.get(gateway.describe.options(max_task_retries=0).remote(format=0), timeout=RESELECT_TIMEOUT_S)
    except RayError:
        return False
    return True


def find_gateways(name: str, instance_id: str) -> GatewaySelector:
    """Return a new selector for this instance of an actor. Raise ActorStopped if its name is free or was reused."""
    head().wait_until_reachable()
    with contextlib.suppress(ValueError, RayActorError):
        if (found := GatewaySelector(name, ray.get_actor(name, namespace=NAMESPACE))).spec.birth == instance_id:
            return found
    raise ActorStopped
