"""Chooses the nodes that host an actor's log, and moves the log to other nodes when one is lost or draining.

A *share* (`MachineShare`) is the set of memories and process ids on one node. A move creates a complete new set of
memories, commits the switch in the log, and then removes the old set.

`MemoryPlacement` lives in the actor's manager. After its construction only one job of the manager uses it, so
it has no lock. Its methods block on calls to the memory actors.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any

import ray
from ray.exceptions import ActorUnschedulableError, GetTimeoutError, RayActorError, RayTaskError

from rayrdma.framework.caller.refs.ray_actors import SHUTDOWN_TIMEOUT_S
from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.common import background_failures
from rayrdma.framework.core.consensus.entries import Configure, MemorySet
from rayrdma.framework.hosting.memory_actor import ObjectMemoryActor
from rayrdma.framework.hosting.transport_choice import choose_transport
from rayrdma.framework.node.errors import DirectoryGone, MajorityLost, SharedMemoryFull
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.port_check import check_ports_reachable
from rayrdma.framework.node.segments import MachineShare, MachineShares
from rayrdma.framework.spec.actor_spec import ActorSpec, VerbsUnavailable
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.quorums import majority
from rayrdma.system.needs import ANY, Needs
from rayrdma.system.ray_support.nodes import (
    actors_of,
    addresses,
    draining,
    first_nodes,
    nodes_satisfying,
    nodes_with_gpus,
    pinned_actor_options,
    this_node_id,
)
from rayrdma.system.steady_clock import monotonic

SNAPSHOT_POLL_INTERVAL_S = 0.02
"""The interval between checks of whether the new memories have a snapshot during a move."""
MOVE_COMMIT_TIMEOUT_S = 10.0
"""How long the log has to commit a move. After that the move is planned again, because more nodes may have been lost.
"""
DRAIN_GRACE_S = 2.0
"""How long the gateways on a draining node get to finish their calls after the log has left that node."""
REPLICA_RESTART_TIMEOUT_S, REPLICA_RESTART_POLL_S = 3.0, 0.05
FULL_NODE_BACKOFF_S = 60.0
"""How long a node that had no capacity for the actor is skipped as a replacement."""
MEMORY_CHECK_TIMEOUT_S = 0.5
"""How long a node has to confirm that it still has its memories. A node that does not respond is assumed to have them.
"""
MOVE_JOB = "move to another node"

logger = logging.getLogger(__name__)


def choose_nodes(name: str, memories: int, machines: int | None, needs: Needs = ANY) -> tuple[str, ...]:
    """Return the ids of the nodes for a new actor. Nodes with GPUs are used last, and otherwise this node is first.

    Args:
        name: the actor's full name. Its hash selects the other nodes, so that actors spread over the whole cluster,
            while concurrent creators of one actor on this node agree.
        memories: the number of copies of the log.
        machines: the number of nodes to use. None means one node per memory, as far as there are nodes, provided that
            the log then survives the loss of any one node; otherwise a single node.
        needs: the resources and labels that each node must have.
    Raises:
        UsageError: the cluster has too few suitable nodes, or ``machines`` is not between 1 and ``memories``.
    """
    if machines is not None and not 1 <= machines <= memories:
        raise UsageError(f"{memories} memories cannot be spread over {machines} nodes; set machines to 1 to {memories}")
    nodes = first_nodes(machines, needs, name)
    if machines is None and memories - -(-memories // min(memories, len(nodes))) < majority(memories):
        return nodes[:1]
    if len(nodes) == 1:
        return nodes
    candidates = nodes if machines is None else nodes_satisfying(needs, name)
    chosen = tuple(itertools.islice(_without_gpus_first(candidates), machines or memories))
    if len(chosen) < (machines or 0):  # a node has failed since the first probe
        return nodes
    # The name only selects the nodes. They are listed by address, so that equal sets get equal host numbers.
    address = addresses()
    return tuple(sorted(chosen, key=lambda node: (node != nodes[0], address.get(node, ""), node)))


def _without_gpus_first(nodes: Iterable[str]) -> Iterator[str]:
    """Yield the nodes, those with GPUs last. The autoscaler cannot remove a node while an actor has a part there."""
    with_gpus = nodes_with_gpus()
    postponed = []
    for node in nodes:
        if node in with_gpus:
            postponed.append(node)
        else:
            yield node
    yield from postponed


class MemoryPlacement:
    """The placement of a multi-node actor's memories. It keeps the original number of nodes if the cluster allows.

    Args:
        creating: returns the context in which a memory actor may be created. It raises if the actor is being stopped.
    Attributes:
        memories: the memory set that the log currently uses.
        shares: which node hosts which of those memories.
    Raises:
        MajorityLost: a node was lost while a new log was being created, or no node knows an existing log.
    """

    def __init__(
        self, name: str, spec: ActorSpec, is_new: bool, creating: Callable[[], contextlib.AbstractContextManager[None]]
    ) -> None:
        self._name = name
        self._spec = spec
        self._creating = creating
        # Whether a move may be unfinished, or may have left old memories or Ray actors behind.
        self._needs_cleanup = True
        # By node id: the monotonic time at which the node was found to have no capacity.
        self._full_since: dict[str, float] = {}
        self._emptied: set[str] = set()  # the ids of current nodes whose /dev/shm was emptied
        if not is_new:
            self._adopt_single_node_log()
        self.memories, self.shares = self._create() if is_new else self._discover()

    def _adopt_single_node_log(self) -> None:
        """Give this node's log a memory actor if the actor has begun to spread from here. See `spreading`."""
        directory = LogDirectory(self._spec.shared_memory_name(self._name, here := this_node_id()))
        if directory.has_share and directory.segments.has_active_set and directory.segments.single_node:
            memory_actor = self._memory_actor(0, here)
            try:
                _, address = self._await_endpoint(here, memory_actor.where.remote())
            except SharedMemoryFull:
                ray.kill(memory_actor)  # it never retries its start, so the next attempt needs a new one
                raise
            kept = self._spec.processes // len(self._spec.machines)
            revoked = {*directory.membership.ids[kept:]}  # this view keeps the old range
            directory.open_to_other_nodes((0, kept), address)
            # A replica that has not restarted yet would fail when the log moves, and restart only after a delay.
            deadline = monotonic() + REPLICA_RESTART_TIMEOUT_S
            while revoked.intersection(directory.membership.alive()) and monotonic() < deadline:
                time.sleep(REPLICA_RESTART_POLL_S)

    def _discover(self) -> tuple[MemorySet, MachineShares]:
        """Return the log's memory set and placement from the first node that knows them.

        Raises:
            MajorityLost: no node knows them. Either the log's creation was interrupted or its memories are gone, so it
                must not be recreated empty.
        """
        calls = [host.present.remote() for host in actors_of(self._name, r"/memory-\d+").values()]
        while calls:
            (first, *_), calls = ray.wait(calls)
            with contextlib.suppress(RayActorError, ActorUnschedulableError):  # that node lost its share
                return ray.get(first)  # type: ignore[no-any-return]
        raise MajorityLost("no node has the actor's memories")

    def _create(self) -> tuple[MemorySet, MachineShares]:
        memories = MemorySet(0, tuple(range(self._spec.memories)))
        try:
            shares = self._assign_shares(0, [], self._spec.machines)
            self._call_memory_actors(shares, "take", shares)
            self._call_memory_actors(shares, "settle", memories)
        except (RayActorError, ActorUnschedulableError) as error:
            raise MajorityLost("a node was lost while the actor's memories were being created") from error
        return memories, shares

    def _assign_shares(self, first: int, kept: Sequence[MachineShare], new_nodes: Sequence[str]) -> MachineShares:
        """Return the placement of a new memory set, spread round-robin, and start memory actors on the new nodes.

        Args:
            first: the number of the set's first memory.
            kept: the current shares whose nodes stay. They keep their memory actors and process ids.
            new_nodes: the ids of the nodes to add.
        """
        spec = self._spec
        used_ids = [share.ids for share in kept]
        bounds = [position * spec.processes // len(spec.machines) for position in range(len(spec.machines) + 1)]
        free = [ids for ids in pairwise(bounds) if ids not in used_ids]
        # A node that returns gets its old host number, and so its gateways, which callers may still be using.
        staying = self._staying_gateways() if first else {}
        returning = {node: host for host, node in staying.items()}
        numbers = itertools.count(1 + max(share.host for share in self.shares) if first else 0)
        unused = (host for host in numbers if host not in staying)
        new_hosts = [returning[node] if node in returning else next(unused) for node in new_nodes]
        slots = [*((share.host, share.ids) for share in kept), *zip(new_hosts, free, strict=False)]
        nodes = [*(share.machine for share in kept), *new_nodes]
        actors = {node: self._memory_actor(host, node) for (host, _), node in zip(slots, nodes, strict=True)}
        calls = [actor.where.remote() for actor in actors.values()]
        endpoints = [self._await_endpoint(node, call) for node, call in zip(nodes, calls, strict=True)]
        servers, reason = self._choose_transport(actors)
        memories = range(first, first + spec.memories)
        return tuple(
            MachineShare(
                node,
                host,
                tuple(memories[position :: len(slots)]),
                ids,
                address,
                servers.get(nodes[position], ""),
                reason,
            )
            for position, ((host, ids), (node, address)) in enumerate(zip(slots, endpoints, strict=True))
        )

    def _choose_transport(self, actors: dict[str, Any]) -> tuple[Mapping[str, str], str]:
        """Return the `Choice.servers` and the `Choice.reason` for a memory set with these memory actors."""
        try:
            servers, reason, unfit = choose_transport(self._spec.transport, actors, self._spec.memories)
        except RayTaskError as error:
            raise error.cause from None
        if unfit:
            self._full_since[unfit] = monotonic()
            raise VerbsUnavailable(f'{self._name!r} has transport="verbs", but {reason}; or use transport="auto"')
        return servers, reason

    def _await_endpoint(self, node: str, call: ray.ObjectRef) -> tuple[str, str]:
        """Return the result of a memory actor's ``where``. If its node is full, skip that node as a replacement."""
        try:
            return ray.get(call)  # type: ignore[no-any-return]
        except RayTaskError as error:
            if isinstance(error.cause, SharedMemoryFull):
                self._full_since[node] = monotonic()
            raise error.cause from None

    def _memory_actor(self, host: int, node: str) -> Any:
        """Return the memory actor with this host number, and create it on the given node if it does not exist."""
        spec = self._spec
        directory_name = spec.shared_memory_name(self._name, node)
        pool = self._name * spec.is_pool
        stand_alone = self._name if spec.replicas and not spec.is_pool else ""
        actor = ObjectMemoryActor.options(name=f"{self._name}/memory-{host}", **pinned_actor_options(node))
        with self._creating():
            return actor.remote(directory_name, spec.shape, spec.processes, spec.regions, pool, stand_alone)

    def _call_memory_actors(self, shares: Sequence[MachineShare], method: str, *args: Any) -> list[Any]:
        """Call a method on the memory actor of each of these shares whose node is alive, and return the results."""
        calls = {
            share.machine: getattr(self._memory_actor(share.host, share.machine), method).remote(*args)
            for share in self._live_shares(shares)
        }
        results = []
        for node, call in calls.items():
            try:
                results.append(ray.get(call))
            except DirectoryGone:
                self._mark_emptied(node)
            except RayTaskError as error:  # Ray's wrapper has no errno, and a traceback in its message
                raise error.cause from None
        return results

    def _mark_emptied(self, node: str) -> None:
        self._emptied.add(node)
        logger.error(
            "The memories of %r on %s were removed from /dev/shm. If systemd removes them at logout, set "
            "RemoveIPC=no in logind.conf.",
            self._name,
            addresses().get(node),
        )

    def _live_shares(self, shares: Sequence[MachineShare]) -> list[MachineShare]:
        """Return the shares whose nodes are alive and have not lost their memories."""
        nodes = addresses().keys() - self._emptied
        return [share for share in shares if share.machine in nodes]

    def _count_alive(self, shares: MachineShares) -> int:
        return sum(len(share.memories) for share in self._live_shares(shares))

    def find_emptied(self) -> None:
        """Find the nodes whose /dev/shm was emptied. Their memories are lost, as if the nodes had died."""
        self._emptied &= {share.machine for share in self.shares}
        hosts = actors_of(self._name, r"/memory-\d+")
        calls = {
            host.was_emptied.remote(share.memories): share
            for share in self._live_shares(self.shares)
            if (host := hosts.get(f"{self._name}/memory-{share.host}")) is not None
        }
        ready, _ = ray.wait(list(calls), num_returns=len(calls), timeout=MEMORY_CHECK_TIMEOUT_S) if calls else ([], [])
        for call in ready:
            with contextlib.suppress(RayActorError, ActorUnschedulableError):  # this memory actor's node is being lost
                if ray.get(call):
                    self._mark_emptied(calls[call].machine)

    def live_memory_count(self) -> int:
        """Return how many of the log's memories are on live nodes."""
        return self._count_alive(self.shares)

    def usable_nodes(self) -> set[str]:
        """Return the ids of the log's nodes that are alive and not draining."""
        return {share.machine for share in self._live_shares(self.shares)} - draining()

    def mark_majority_lost(self) -> None:
        """Record on every live node that a majority of the log's memories is lost."""
        self._call_memory_actors(self.shares, "lose")

    def spare_nodes(self) -> Iterator[str]:
        """Return the ids of the suitable nodes that could replace one of the actor's nodes."""
        used = {share.machine for share in self.shares}
        used |= {node for node, since in self._full_since.items() if monotonic() < since + FULL_NODE_BACKOFF_S}
        suitable = nodes_satisfying(self._spec.needs, self._name)
        return _without_gpus_first(node for node in suitable if node not in used)

    def repair(self, client: LogClient) -> None:
        """Move the log off lost and draining nodes, and onto spare nodes if there are any.

        A move creates a new set of memories, and first proposes to the nodes which of them hosts which memory. Each
        node records the first such proposal for that set and accepts no other. If the move is interrupted, the next
        call, even in a restarted manager, reads the proposal back from the nodes and finishes the same move.
        """
        alive = self._live_shares(self.shares)
        spec = self._spec
        kept, new_nodes = self._plan(alive, draining())
        first = self.memories.memories[-1] + 1
        unfinished = (
            next(filter(None, self._call_memory_actors(alive, "shares", first)), None) if self._needs_cleanup else None
        )
        if len(kept) == len(self.shares) and not new_nodes and unfinished is None:
            if len(kept) == len(spec.machines) and not draining():
                background_failures.resolve(spec.origin, MOVE_JOB)
            # One repair round has passed since the move, so every process has seen it and the old memories can go.
            if self._needs_cleanup or draining():
                self._call_memory_actors(kept, "settle", self.memories)  # an earlier manager may have missed a node
                self._call_memory_actors(kept, "collect_garbage")
                self._stop_vacated_actors()
                self._needs_cleanup = False
            return
        self._needs_cleanup = True
        try:
            shares = unfinished or self._assign_shares(first, kept, new_nodes)
        except (
            SharedMemoryFull,
            MajorityLost,
            VerbsUnavailable,
        ):  # a memory actor is of no use, so free its name for the next round
            self._stop_vacated_actors()
            raise
        if len(self.shares) == 1 and self._count_alive(shares) < majority(spec.memories):
            # The proposal cannot be withdrawn, and committing it would abandon an intact log.
            raise EnvironmentProblem(
                f"{self._name!r} stays on one node, because the nodes to which it was spreading were lost; "
                "to spread it, restore or recreate it"
            )
        if unfinished is None and not self._reserve_new_nodes(shares, new_nodes):
            self._stop_vacated_actors()
            return
        if any(accepted != shares for accepted in self._call_memory_actors(shares, "take", shares)):
            return
        # Replicas on the nodes being left can never reach the new memories (see `LogDirectory.vacate`), so it is safe
        # not to wait for them to stop. Stopping them only avoids a failover in the middle of the move.
        for _, replica in self._actors("replica", without=shares):
            replica.hold.options(max_task_retries=0).remote(False)
        numbers = tuple(range(first, first + spec.memories))
        memories: MemorySet = client.ask(Configure(self.memories.base, numbers), MOVE_COMMIT_TIMEOUT_S)
        while sum(self._call_memory_actors(shares, "covers", memories)) < majority(spec.memories):
            if self._count_alive(shares) < majority(spec.memories):
                # The new memories have lost their majority, so the actor is lost. Record their placement, so that
                # `live_memory_count` reveals the loss to the manager.
                self.shares = shares
                return
            time.sleep(SNAPSHOT_POLL_INTERVAL_S)
        # A majority of the new memories has a snapshot, so a replica can start without the old memories.
        self._call_memory_actors(shares, "settle", memories)
        self.memories = memories
        self.shares = shares
        if new_nodes:
            background_failures.resolve(spec.origin, MOVE_JOB)
        self._stop_vacated_actors()

    def _plan(self, alive: list[MachineShare], draining_nodes: set[str]) -> tuple[list[MachineShare], list[str]]:
        """Return the shares that stay on their nodes, and the ids of the nodes to add.

        Draining nodes are left one at a time, the manager's last, so that the remaining replicas can commit each move.
        """
        drained = sorted(
            (candidate for candidate in alive if candidate.machine in draining_nodes),
            key=lambda candidate: candidate.machine == this_node_id(),
        )
        kept = [share for share in alive if share not in drained[:1]] or alive
        new_nodes = list(itertools.islice(self.spare_nodes(), len(self._spec.machines) - len(kept)))
        return kept if new_nodes or len(drained) < len(alive) else alive, new_nodes

    def _reserve_new_nodes(self, shares: MachineShares, new_nodes: Sequence[str]) -> bool:
        """Create the memories on the new nodes, and return whether all of them accepted the placement.

        The nodes that stay receive the placement only afterwards. A node never replaces the first placement that it
        receives for a memory set, so it must not receive one that a new node may still refuse.
        """
        new = [share for share in shares if share.machine in new_nodes]
        for share in new:
            try:
                check_ports_reachable((share,))
                # A different result means that the node has kept another placement, from an earlier attempt.
                if self._call_memory_actors([share], "take", shares) != [shares]:
                    return False
            except EnvironmentProblem as error:
                self._full_since[share.machine] = monotonic()
                cause = str(error).strip().rpartition("\n")[2]
                refused = f"{self._name!r} cannot move to {addresses().get(share.machine)}: {cause}"
                background_failures.report(self._spec.origin, MOVE_JOB, EnvironmentProblem(refused))
                return False
        # A new node has no share if its memory actor's name was still taken by one from an earlier attempt, elsewhere.
        return len(new) == len(new_nodes)

    def _actors(self, role: str, without: MachineShares) -> list[tuple[int, Any]]:
        """Return the host number and handle of each "replica" or "memory" Ray actor that is not in these shares."""
        per_node = self._spec.replicas if role == "replica" else 1
        hosts = {share.host for share in without}
        found = actors_of(self._name, rf"/{role}-\d+")
        numbered = [(int(name.rpartition("-")[2]) // per_node, actor) for name, actor in found.items()]
        return [(host, actor) for host, actor in numbered if host not in hosts]

    def _staying_gateways(self) -> dict[int, str]:
        """Return the node, by host number, of the replica actors that stay although the log has left their node.

        Those on an emptied node stay, because stopping a gateway would fail the calls that it has received. The node of
        one that does not respond is unknown, and therefore empty.
        """
        staying = {}
        leaving = draining()
        for host, actor in self._actors("replica", without=self.shares):
            try:
                if (node := ray.get(actor.node.remote(), timeout=MEMORY_CHECK_TIMEOUT_S)) not in leaving:
                    staying[host] = node
            except GetTimeoutError:
                if not leaving:
                    staying[host] = ""
            except (RayActorError, ActorUnschedulableError):  # its node is lost
                pass
        return staying

    def _stop_vacated_actors(self) -> None:
        """Stop the Ray actors on the nodes that the log has left, so that Ray can shut down a draining node."""
        memories = [actor for _, actor in self._actors("memory", self.shares)]
        staying = self._staying_gateways()
        replicas = [actor for host, actor in self._actors("replica", self.shares) if host not in staying]
        if calls := [host.vacate.remote(self.shares, self.memories) for host in memories]:
            ray.wait(calls, num_returns=len(calls), timeout=SHUTDOWN_TIMEOUT_S)
            if replicas and draining():
                time.sleep(DRAIN_GRACE_S)
        for actor in (*replicas, *memories):
            ray.kill(actor)
