"""Chooses a replica's failure detector, its timing, and where its heartbeats are written."""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.markers import is_executing
from rayrdma.framework.node.membership import ReplicaId
from rayrdma.framework.node.transport import VERBS
from rayrdma.framework.replica.election import Candidacy, ClaimBoard, StableOmega
from rayrdma.framework.replica.memory_connections import MemoryConnections
from rayrdma.framework.replica.reachability import MultiNodeBoard, MultiNodeOmega, VerbsBoard

SINGLE_NODE_HEARTBEAT_INTERVAL_S = 0.2
"""The heartbeat interval of a single-node actor. It can be long, because the kernel reports a local process's death, so
heartbeats only have to detect a hang.
"""
MULTI_NODE_HEARTBEAT_INTERVAL_S = 0.02
"""The heartbeat interval of a multi-node actor, where only missing heartbeats reveal a remote process's death."""
SINGLE_NODE_MAX_MISSED_HEARTBEATS = 3
"""The initial number of missed heartbeats after which a replica of a single-node actor is suspected. A higher number
makes failovers slower, and a lower one causes needless failovers.
"""
MULTI_NODE_MAX_MISSED_HEARTBEATS = 5
"""The initial number of missed heartbeats after which a replica of a multi-node actor is suspected."""


def heartbeat_board(log_dir: LogDirectory, process: int, memories: MemoryConnections) -> ClaimBoard:
    """Return the board on which a replica shows its heartbeats, and reads those of the others."""
    segments = log_dir.segments
    connections = memories.open_heartbeats()
    if segments.single_node:
        return ClaimBoard(process, connections)
    ids = [range(*log_dir.locate_memory(memory).ids) for memory in segments.active_set.memories]
    if segments.transport == VERBS:
        return VerbsBoard(
            process, connections, ids, log_dir.membership.is_server_running, memories.open_verbs_heartbeats()
        )
    return MultiNodeBoard(process, connections, ids, log_dir.membership.is_server_running)


def create_omega(
    log_dir: LogDirectory,
    replica_id: ReplicaId,
    board: ClaimBoard,
    *,
    count_steps: Callable[[], int],
    on_leader_change: Callable[[bool], None],
    candidacy: Candidacy | None,
) -> StableOmega:
    """Return a replica's failure detector, without starting it. A process group has no ``candidacy``."""
    is_single_node = log_dir.segments.single_node
    membership = log_dir.membership
    return (StableOmega if is_single_node else MultiNodeOmega)(
        replica_id.process,
        log_dir.segments.max_processes,
        board,
        SINGLE_NODE_HEARTBEAT_INTERVAL_S if is_single_node else MULTI_NODE_HEARTBEAT_INTERVAL_S,
        membership.pid,
        steps=count_steps,
        life=replica_id.life,
        changed=on_leader_change,
        timeout_steps=SINGLE_NODE_MAX_MISSED_HEARTBEATS if is_single_node else MULTI_NODE_MAX_MISSED_HEARTBEATS,
        mutex=membership.mutex,
        is_executing=lambda process: is_executing(log_dir.path, log_dir.membership.pid(process)),
        can_idle=candidacy is not None,
        log_dir=log_dir,
        candidacy=candidacy,
    )
