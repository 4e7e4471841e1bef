"""The status of a replicated actor: the data that `rayrdma status` prints, and the metrics for Ray's dashboard.

The status classes are immutable snapshots. The functions that build them run without the replica's lock, which a slow
method may hold, so they copy each collection before they iterate over it.
"""

from __future__ import annotations

import collections
import inspect
import os
import sys
import time
from collections.abc import Callable, Sequence
from inspect import unwrap
from itertools import pairwise
from pathlib import Path
from threading import Thread
from traceback import walk_stack
from types import FrameType

import msgspec
from msgspec.structs import replace
from ray.util.metrics import Counter, Gauge

from rayrdma.actors.objects.common import background_failures
from rayrdma.model.quorums import majority
from rayrdma.replication.consensus.state import ReplicaState
from rayrdma.replication.coroutines.machine import CoroutineMachine
from rayrdma.replication.coroutines.scheduler import Scheduler
from rayrdma.replication.event_loop.tasks import STEP_CODE
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.replication.state_machine.outbox import MAX_RECENT_FAILURES, Outbox
from rayrdma.replication.state_machine.outbox_records import Receiver
from rayrdma.replication.state_machine.outcomes import call_name

REPLICATION_SOURCE = Path(inspect.getfile(ActorMachine)).parents[1]
"""The source directory of `rayrdma.replication`."""
NOT_PARTICIPATING = -1
"""The process id that is reported for a replica that is not participating in the log."""
MAX_LISTED_RECEIVERS = 10
"""The maximum number of message receivers that a status lists."""
MAX_LISTED_LEADERS = 5
"""The maximum number of leader changes that the status of an actor lists."""
FAILOVER_WINDOW_S = 15 * 60
ALL_MEMBERS = "all"
"""Passed instead of one member's actor id to request the status of every member of a pool."""
DeliveryErrorLookup = Callable[[str, Receiver], str]
"""A function that returns why a sender's messages to a receiver are delayed, or an empty string if nothing failed."""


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
    """The status of the messages and timers that an actor has created with `rayrdma.send`.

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


class TaskStatus(msgspec.Struct, frozen=True):
    """The status of an actor's async methods and background tasks.

    Attributes:
        calls: the number of suspended calls of each method, by its name.
        background: the number of background tasks that run each method or function, by its name.
        failed: the number of tasks without a caller that raised an exception, or that were cancelled or restarted by
            rayrdma.
        failures: descriptions of the most recent of those.
    """

    calls: dict[str, int] = {}
    background: dict[str, int] = {}
    failed: int = 0
    failures: list[str] = []


def task_status(machine: object) -> TaskStatus:
    """Return the status of a state machine's event loop. The caller need not hold the replica's lock."""
    if not isinstance(machine, CoroutineMachine) or (scheduler := machine.scheduler) is None:
        return TaskStatus()
    calls = [*scheduler.calls.values()]
    background = {family[0] for family in scheduler.roots().values()}.difference(calls)
    counts = (dict(sorted(collections.Counter(task.label for task in tasks).items())) for tasks in (calls, background))
    return TaskStatus(next(counts), next(counts), scheduler.table.failed, scheduler.table.failures)


class MemberStatus(msgspec.Struct, frozen=True):
    """The part of a pooled actor's status that is not shared with the rest of its pool.

    Attributes:
        name: the actor's name.
        kind: the name of the actor's class.
        size: the size of the actor's state, in bytes.
        limit: the maximum size of the actor's state, in bytes.
        messages: the actor's pending and failed messages.
    """

    name: str
    kind: str
    size: int
    limit: int
    messages: MailStatus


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


class ReplicaStatus(msgspec.Struct, frozen=True):
    """The status that one replica reports about itself.

    Attributes:
        process: the replica's process id in the log; -1 if it is not participating, in which case ``trouble`` says why.
        pid: the replica's operating-system process id.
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
        nondeterministic: why each method that replicas cannot replay is so, by the method's name.
        has_diverged: whether the replica has failed to reproduce a call, in which case ``trouble`` says which.
        tasks: the actor's suspended calls and background tasks.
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
            come from the replica that has seen the latest change.
        storage: the directory or bucket in which the actor is stored; empty if the actor ends with its Ray cluster.
        pool: the name of the pool whose processes, log and storage the actor shares; empty for a stand-alone actor.
        moved: why the actor was moved out of its pool; empty if it never was.
        may_lose: how many more nodes, whichever they are, the actor can lose and stay available; -1 if it has already
            lost too many.
        whole: whether the actor is healthy: it has a leader, all its nodes, log copies and replicas, and a storage that
            accepts calls. A draining node does not count, and neither does a replica that has diverged.
        lacks: a description of the nodes that the actor needs to replace lost or drained ones; empty if it needs none.
        failures: the background jobs that are failing, in the actor's processes and in the calling process.
        transport: how the replicas reach the copies of the log: "shm", "tcp" or "verbs".
        transport_reason: why the actor uses that transport.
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
    def nondeterministic(self) -> dict[str, str]:
        """The methods that were found to be nondeterministic or to have outside effects, each with the evidence."""
        return self._newest_replica.nondeterministic if self._newest_replica else {}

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


def outbox_status(outboxes: dict[str, Outbox], delivery_error: DeliveryErrorLookup) -> MailStatus:
    """Return the combined status of some outboxes, which are keyed by the actor id of their sender."""
    due: collections.Counter[str] = collections.Counter()
    errors: dict[str, str] = {}
    timers, failed, failures = 0, 0, list[str]()
    for sender, outbox in outboxes.copy().items():
        timers, failed = timers + len(outbox.timers), failed + outbox.failed
        failures += outbox.failures
        for receiver, messages in outbox.due.copy().items():
            name = receiver.name or "self"
            due[name] += len(messages)
            errors[name] = errors.get(name) or delivery_error(sender, receiver)
    waiting = [(name, count, errors[name]) for name, count in due.most_common(MAX_LISTED_RECEIVERS)]
    return MailStatus(due.total(), timers, waiting, failed, [*dict.fromkeys(failures)][-MAX_RECENT_FAILURES:])


def pool_status(pool: Pool, members: str, delivery_error: DeliveryErrorLookup) -> PoolStatus:
    """Return the status of a pool's members.

    Args:
        members: which members to describe in detail: one actor id, `ALL_MEMBERS`, or an empty string for none.
    """
    records = pool.records.copy()
    moved = {departure.name: departure.why for departure in pool.moved.copy().values()}
    for record in records.values():
        if record.leaves:
            moved[record.name] = f"{record.leaves}; {record.trouble or 'it is being moved'}"
    selected = records.values() if members == ALL_MEMBERS else [records[members]] if members in records else []
    outboxes, no_messages = pool.outboxes.copy(), MailStatus()
    statuses = [
        MemberStatus(
            member.name,
            member.kind,
            member.size,
            member.state_bytes,
            outbox_status({member.origin: outboxes[member.origin]}, delivery_error)
            if member.origin in outboxes
            else no_messages,
        )
        for member in selected
    ]
    return PoolStatus(dict(collections.Counter(record.kind for record in records.values())), moved, statuses)


def describe_running_method(thread: Thread) -> str:
    """Return a message that names the actor's running method and its current line, or an empty string if none runs.

    The stack of ``thread`` is searched first, and then those of the other threads.
    """
    frames = sys._current_frames()
    runners = unwrap(ActorMachine.execute).__code__, Scheduler.call_sync.__code__, STEP_CODE
    for ident in sorted(frames, key=lambda ident: ident != thread.ident):
        stack = list(walk_stack(frames[ident]))
        # A thread that is installing a snapshot is only catching up, so do not report it as a slow method.
        if any(frame.f_code is ReplicaState.install.__code__ for frame, _ in stack):
            continue
        for (frame, line), (caller, _) in pairwise(stack):
            if caller.f_code in runners and not _is_replication_code(frame):
                return f"all calls wait for {frame.f_code.co_qualname}, at {frame.f_code.co_filename}:{line}"
    return ""


def _is_replication_code(frame: FrameType) -> bool:
    """Return whether a frame runs rayrdma's replication package, as opposed to a method of the actor."""
    return Path(frame.f_code.co_filename).is_relative_to(REPLICATION_SOURCE)


def recent_failovers(status: Status, now: float) -> int:
    """Return the most leader changes that one replica has seen lately. Unlike a counter, this outlives the manager."""
    histories = (replica.leaders for replica in status.replicas.values() if replica)
    return max((sum(at > now - FAILOVER_WINDOW_S for at, _ in leaders) for leaders in histories), default=0)


class StatusMetrics:
    """The Ray metrics that export an actor's status to Ray's dashboard and to Prometheus."""

    def __init__(self) -> None:
        tags = ("object", "replica")
        self._applied = Gauge("rayrdma_applied_slots", "The last log slot that a replica has applied.", tags)
        self._lag = Gauge("rayrdma_lag_slots", "Log slots by which a replica trails the most advanced one.", tags)
        self._ring = Gauge("rayrdma_ring_used", "Fraction of the log's ring buffer in use, from 0 to 1.", tags)
        self._failovers = Counter("rayrdma_fail_overs", "Number of leader changes.", ("object",))
        self._recent_failovers = Gauge("rayrdma_recent_fail_overs", "Leader changes in 15 minutes.", ("object",))
        self._unstored = Gauge("rayrdma_unstored_calls", "Calls executed but not yet stored.", ("object",))
        self._due = Gauge("rayrdma_due_messages", "Messages that are due but not yet delivered.", ("object",))
        self._may_lose = Gauge("rayrdma_may_lose_machines", "Nodes that an actor can afford to lose.", ("object",))
        self._pooled_actors = Gauge("rayrdma_objects", "Actors of one class in a pool.", ("object", "kind"))
        self._moved = Gauge("rayrdma_moved_objects", "Actors that were moved out of a pool.", ("object",))
        self._failing = Gauge("rayrdma_failing_jobs", "Background jobs of an actor that are failing.", ("object",))
        self._nondeterministic = Gauge(
            "rayrdma_nondeterministic_methods", "1 for each method that replicas cannot replay.", ("object", "method")
        )
        self._reported_methods: dict[str, int] = {}
        self._counts_by_class: dict[str, int] = {}
        self._last_leader_change_at = 0.0

    def update(self, status: Status) -> None:
        """Update the metrics from a status. Each leader change is counted only once."""
        for name, replica in status.replicas.items():
            if replica is not None:
                tags = {"object": status.name, "replica": name}
                self._applied.set(replica.applied, tags)
                self._lag.set(status.applied - replica.applied, tags)
                self._ring.set(replica.ring, tags)
        self._may_lose.set(status.may_lose, {"object": status.name})
        self._failing.set(len(status.failures), {"object": status.name})
        self._due.set(status.messages.due, {"object": status.name})
        if (objects := status.objects) is not None:
            for kind, count in (dict.fromkeys(self._counts_by_class, 0) | objects.kinds).items():
                self._pooled_actors.set(count, {"object": status.name, "kind": kind})
            self._moved.set(len(objects.moved), {"object": status.name})
            self._counts_by_class = objects.kinds
        methods = dict.fromkeys(status.nondeterministic, 1) or {"none": 0}  # so that the metric always exists
        for method, value in (dict.fromkeys(self._reported_methods, 0) | methods).items():
            self._nondeterministic.set(value, {"object": status.name, "method": method})
        self._reported_methods = methods
        if status.storage:
            self._unstored.set(status.unstored, {"object": status.name})
        self._recent_failovers.set(recent_failovers(status, time.time()), {"object": status.name})
        for changed_at, _ in status.leaders:
            if changed_at > self._last_leader_change_at:
                self._failovers.inc(1, {"object": status.name})
                self._last_leader_change_at = changed_at
