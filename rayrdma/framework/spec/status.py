"""The status of a replicated actor: the immutable data that ``status()`` returns and `rayrdma status` prints."""

from __future__ import annotations

import os
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from rayrdma.framework.common import background_failures
from rayrdma.framework.core.state_machine.outcomes import call_name
from rayrdma.framework.earlier.added_fields import hashed_without
from rayrdma.model.quorums import majority

NOT_PARTICIPATING = -1
"""The process id that is reported for a replica that is not participating in the log."""
MAX_LISTED_LEADERS = 5
"""The maximum number of leader changes that the status of an actor lists."""
ALL_MEMBERS = "all"
"""Passed instead of one member's actor id to request the status of every member of a pool."""


class Failure(msgspec.Struct, frozen=True):
    """A background job that is failing. It is retried, and is listed until it succeeds.

    Attributes:
        job: what fails, such as ``"replica restart"``.
        cause: the latest error, as one line.
        pid: the process that runs the job.
        member: the name of the pooled actor that the job belongs to. Empty for a job of the whole pool, or of a
            stand-alone actor.
    """

    job: str
    cause: str
    pid: int
    member: str = ""


def local_failures(actor_id: str, member: str = "") -> list[Failure]:
    """Return the background jobs of an actor that are failing in this process."""
    return [Failure(job, cause, os.getpid(), member) for job, cause in background_failures.failures(actor_id).items()]


class MailStatus(msgspec.Struct, frozen=True):
    """The status of the messages and timers that an actor has created with `rayrdma.send` or ``.remote()``.

    Attributes:
        due: the number of messages that are due and have not been acknowledged yet.
        timers: the number of messages that are scheduled for later.
        receivers: the receivers with the most due messages. Each entry has the receiver's name, its number of due
            messages, and the last delivery error or an empty string.
        failed: the number of messages that raised an exception and had no ``then`` callback to receive it.
        failures: descriptions of the most recent of those failed messages.
    """

    due: int = 0
    timers: int = 0
    receivers: list[tuple[str, int, str]] = []
    failed: int = 0
    failures: list[str] = []


@hashed_without("older_code")
class TaskStatus(msgspec.Struct, frozen=True):
    """The status of an actor's async methods and background tasks.

    Attributes:
        calls: the number of suspended calls of each method, by its name.
        background: the number of background tasks that run each method or function, by its name.
        failed: the number of calls and tasks whose exception no caller has collected, or that were cancelled or
            restarted by rayrdma. `list_calls` has the latest ones.
        failures: descriptions of the most recent of those.
        awaiting: how many tasks await each kind of ``.remote()`` call, by a text such as ``order awaits ship``.
        older_code: how many calls and tasks still run code that an upgrade has replaced, by the last version that had
            it, and then by the name of its function. The pending Ray tasks of that version count as ``.remote()``.
    """

    calls: dict[str, int] = {}
    background: dict[str, int] = {}
    failed: int = 0
    failures: list[str] = []
    awaiting: dict[str, int] = {}
    older_code: dict[str, dict[str, int]] = {}


@hashed_without("version", "tasks")
class MemberStatus(msgspec.Struct, frozen=True):
    """The part of a pooled actor's status that is not shared with the rest of its pool.

    Attributes:
        name: the actor's name.
        kind: the name of the actor's class.
        size: the size of the actor's state, in bytes.
        limit: the maximum size of the actor's state, in bytes.
        messages: the actor's pending and failed messages.
        version: as in `Status`.
        tasks: only `TaskStatus.older_code` can have entries, because a pooled actor has no coroutines.
    """

    name: str
    kind: str
    size: int
    limit: int
    messages: MailStatus
    version: str = ""
    tasks: TaskStatus = msgspec.field(default_factory=TaskStatus)


class PoolStatus(msgspec.Struct, frozen=True):
    """The status of the actors in a pool, which share one log and one set of processes.

    Attributes:
        kinds: the number of pooled actors of each class, by class name.
        moved: the reason why each actor has moved, or is moving, out of the pool to its own processes, by actor name.
        members: the status of the pooled actors that the request selected.
    """

    kinds: dict[str, int]
    moved: dict[str, str]
    members: list[MemberStatus] = []


@hashed_without("version")
class ReplicaStatus(msgspec.Struct, frozen=True):
    """The status that one replica reports about itself.

    Attributes:
        process: the replica's process id in the log; -1 if it is not participating, in which case ``trouble`` says why.
        pid: the replica's operating-system process id. On another node or in another container, it names a stranger.
        leads: whether the replica is the leader.
        applied: the last log slot that the replica has applied.
        ring: the fraction of the log's ring buffer that is in use, from 0 to 1. At 1, calls wait for a snapshot.
        leaders: the most recent leader changes that the replica has seen, each as the Unix time in seconds and the new
            leader's process id.
        trouble: why the replica restarted, is not participating, or is keeping calls waiting; empty if nothing is
            wrong.
        size: the size of the state in bytes. For a large state this is an estimate: the last measurement plus the size
            of the commands since then.
        limit: the current maximum size of the state in bytes. A call that would exceed it is rejected.
        unstored: the number of calls that the replica has executed but not yet written to storage; 0 on a follower.
        messages: the actor's pending and failed messages.
        objects: the status of the pooled actors if the replica belongs to a pool, and None otherwise.
        restarting: whether the replica is restarting, and will participate again afterwards.
        nondeterministic: by a method's name, why replicas cannot replay some or all of its calls.
        has_diverged: whether the replica has failed to reproduce a call, in which case ``trouble`` says which.
        tasks: the actor's suspended calls and background tasks.
        copied_bytes: as in `Status`, for the calls that this replica has led.
        version: as in `Status`.
    """

    process: int
    pid: int
    leads: bool
    applied: int
    ring: float
    leaders: tuple[tuple[float, int], ...]
    trouble: str
    size: int = 0
    limit: int = 0
    unstored: int = 0
    messages: MailStatus = msgspec.field(default_factory=MailStatus)
    objects: PoolStatus | None = None
    restarting: bool = False
    nondeterministic: dict[str, str] = {}
    has_diverged: bool = False
    tasks: TaskStatus = msgspec.field(default_factory=TaskStatus)
    copied_bytes: dict[str, int] = {}
    version: str = ""


class NodeStatus(msgspec.Struct, frozen=True):
    """The part of an actor that one node hosts.

    Attributes:
        id: Ray's id of the node.
        address: the node's IP address; empty if Ray has lost the node.
        memories: the number of log copies on the node.
        reachable: whether the reporting process can reach those log copies.
        replicas: the keys in `Status.replicas` of the replicas on the node. A replica that does not respond or is not
            participating has no known node, and is not listed.
    """

    id: str
    address: str
    memories: int
    reachable: bool
    replicas: tuple[str, ...]


@hashed_without("nodes")
class Status(msgspec.Struct, frozen=True):
    """The status of a replicated actor.

    Attributes:
        name: the actor's name.
        kind: the name of the actor's class.
        machines: the addresses of the nodes that host a part of the actor.
        memories: the number of copies of the actor's log. The actor is lost if no majority of them survives.
        silent: the number of log copies that the reporting process cannot reach.
        applied: the highest log slot that any replica has applied.
        replicas: the status of each replica, by the name of its Ray actor; None for a replica that does not respond.
        joined: the pids of the other processes that hold a replica because they have joined the actor.
        leaders: the most recent leader changes, each as the Unix time in seconds and the new leader's process id. They
            come from a replica that has seen the latest change.
        storage: the directory or bucket in which the actor is stored; empty if the actor ends with its Ray cluster.
        pool: the name of the pool whose processes, log and storage the actor shares; empty for a stand-alone actor.
        moved: why the actor was moved out of its pool; empty if it never was.
        may_lose: how many more nodes, whichever they are, the actor can lose and stay available; -1 if it has already
            lost too many.
        whole: whether the actor is healthy: it has a leader, all its nodes, log copies and replicas, a storage that
            accepts calls, and no stuck work. A draining node does not count, and neither does a replica that has
            diverged.
        lacks: a description of the nodes that the actor needs to replace lost or drained ones; empty if it needs none.
        failures: the background jobs that are failing, in the actor's processes and in the calling process. Work is
            listed as stuck once a method has blocked the actor, or a coroutine's timer has been due, for 5 seconds.
        transport: how the replicas reach the copies of the log: "shm", "tcp" or "verbs".
        transport_reason: why the actor uses that transport.
        nodes: the log copies and replicas on each node, in the order of ``machines``.
    """

    name: str
    kind: str
    machines: tuple[str, ...]
    memories: int
    silent: int
    applied: int
    replicas: dict[str, ReplicaStatus | None]
    joined: tuple[int, ...]
    leaders: tuple[tuple[float, int], ...]
    storage: str = ""
    pool: str = ""
    moved: str = ""
    may_lose: int = 0
    whole: bool = False
    lacks: str = ""
    failures: tuple[Failure, ...] = ()
    transport: str = ""
    transport_reason: str = ""
    nodes: tuple[NodeStatus, ...] = ()

    def with_local_failures(self, actor_id: str) -> Status:
        """Return this status with the actor's failures in the calling process added."""
        local = local_failures(actor_id, self.name if self.pool else "")
        return replace(self, failures=tuple(dict.fromkeys([*self.failures, *local])))

    @property
    def leader(self) -> ReplicaStatus | None:
        """The leader's status. None if an election is in progress, or if the leader is a process that has joined."""
        return next((replica for replica in self.replicas.values() if replica and replica.leads), None)

    @property
    def size(self) -> int:
        """The size of the actor's state in bytes.

        A replica's estimate only grows between measurements, so the lowest estimate is used. A replica that has
        just restarted still has the initial state, and counts only if all do.
        """
        running = (replica for replica in self.replicas.values() if replica and replica.limit)
        return min(((not replica.applied, replica.size) for replica in running), default=(True, 0))[1]

    @property
    def unstored(self) -> int:
        """The number of calls that have been executed but not yet written to storage."""
        return sum(replica.unstored for replica in self.replicas.values() if replica)

    @property
    def messages(self) -> MailStatus:
        """The status of the messages and timers that the actor has created."""
        return self._newest_replica.messages if self._newest_replica else MailStatus()

    @property
    def tasks(self) -> TaskStatus:
        """The status of the actor's suspended calls and background tasks."""
        return self._newest_replica.tasks if self._newest_replica else TaskStatus()

    @property
    def version(self) -> str:
        """A hash of the source code that the actor runs; empty for a pool or a primitive."""
        return self._newest_replica.version if self._newest_replica else ""

    @property
    def nondeterministic(self) -> dict[str, str]:
        """The methods that were found to be nondeterministic or to have outside effects, each with the evidence."""
        return self._newest_replica.nondeterministic if self._newest_replica else {}

    @property
    def copied_bytes(self) -> dict[str, int]:
        """The methods that are slow because they are replicated by state, each with the bytes that a call pickles."""
        return self._newest_replica.copied_bytes if self._newest_replica else {}

    @property
    def objects(self) -> PoolStatus | None:
        """The status of the pooled actors if this is the status of a pool, and None otherwise."""
        return self._newest_replica.objects if self._newest_replica else None

    @property
    def _newest_replica(self) -> ReplicaStatus | None:
        """The most up-to-date replica status: the leader's, or else the one with the highest applied slot."""
        known = (replica for replica in self.replicas.values() if replica)
        return max(known, key=lambda replica: (replica.leads, replica.applied), default=None)

    def members(self) -> list[Status]:
        """Return a `Status` for each pooled actor that was requested. The list is empty unless this is a pool."""
        return [self._member_status(member) for member in (self.objects.members if self.objects else ())]

    def without_members(self) -> Status:
        """Return a copy of this status without the details of individual pooled actors."""
        replicas = {
            name: replace(replica, objects=replace(replica.objects, members=[]))
            if replica and replica.objects
            else replica
            for name, replica in self.replicas.items()
        }
        return replace(self, replicas=replicas)

    def _member_status(self, member: MemberStatus) -> Status:
        """Return the status of one pooled actor, by combining this pool's status with the member's own figures."""
        prefix = call_name(member.kind, "")
        replicas = {
            name: replica
            and replace(
                replica,
                size=member.size,
                limit=min(member.limit, replica.limit),
                messages=member.messages,
                objects=None,
                version=member.version,
                tasks=member.tasks,
                copied_bytes={name: size for name, size in replica.copied_bytes.items() if name.startswith(prefix)},
                nondeterministic={
                    name: why for name, why in replica.nondeterministic.items() if name.startswith(prefix)
                },
            )
            for name, replica in self.replicas.items()
        }
        failures = tuple(failure for failure in self.failures if failure.member in ("", member.name))
        return replace(self, name=member.name, kind=member.kind, replicas=replicas, pool=self.name, failures=failures)

    @property
    def fatal(self) -> int:
        """The smallest number of nodes whose loss can destroy the actor, assuming that all log copies are alive now."""
        memories = range(self.memories)
        shares = [len(memories[site :: len(self.machines)]) for site in range(len(self.machines))]
        return next(count for count in range(1, 1 + len(shares)) if 2 * sum(shares[:count]) >= self.memories)


def tolerated_node_losses(responding: Sequence[int], memories: int) -> int:
    """Return how many nodes, whichever they are, an actor can lose and keep a majority of its memories.

    Args:
        responding: the number of responding memories on each node.
        memories: the total number of memories, including those that are lost.
    Returns:
        The number of nodes, or -1 if the majority is already lost.
    """
    ascending = sorted(responding)
    return sum(sum(ascending[:kept]) >= majority(memories) for kept in range(1, len(ascending) + 1)) - 1
