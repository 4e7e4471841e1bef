"""How a replicated object is: what `rayrdma status` shows, and Ray's dashboard by its metrics."""

from __future__ import annotations

import collections
import inspect
import os
import sys
from collections.abc import Callable, Sequence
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
from rayrdma.replication.pools.pool_machine import Pool
from rayrdma.replication.state_machine.actor_machine import ObjectMachine
from rayrdma.replication.state_machine.outbox import FAILURES, Mail
from rayrdma.replication.state_machine.outbox_records import Receiver

REPLICATION_SOURCE = Path(inspect.getfile(ObjectMachine)).parents[1]
"""The source directory of `rayrdma.replication`."""
NO_PART = -1
"""The number of a replica that takes no part in the log."""
RECEIVERS = 10
"""How many receivers of messages a status names."""
ALL = "all"
"""In place of the origin of one member of a pool."""
Trouble = Callable[[str, Receiver], str]
"""Says why the messages of a sender for a receiver wait."""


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
    """How the messages of an object are.

    Attributes:
        due: so many are on their way.
        timers: so many are not due yet.
        receivers: those for which the most are due: their names, how many, and what has gone wrong, if anything.
        failed: so many have raised an exception that no ``then`` heard of.
        failures: the last of these.
    """

    due: int = 0
    timers: int = 0
    receivers: list[tuple[str, int, str]] = []
    failed: int = 0
    failures: list[str] = []


class MemberStatus(msgspec.Struct, frozen=True):
    """What `Status` says of one object in a pool, beside what it says of the pool."""

    name: str
    kind: str
    size: int
    limit: int
    messages: MailStatus


class PoolStatus(msgspec.Struct, frozen=True):
    """How the objects are that share some processes.

    Attributes:
        kinds: how many there are of each class.
        moved: for the name of each one that gets or has got processes of its own, why.
        members: those that were asked for.
    """

    kinds: dict[str, int]
    moved: dict[str, str]
    members: list[MemberStatus] = []


class ReplicaStatus(msgspec.Struct, frozen=True):
    """What a replica knows of itself.

    Attributes:
        process: its number in the log; -1 if it takes no part, for the reason that ``trouble`` gives.
        pid: the operating system's.
        leads: whether it decides what the others only carry out.
        applied: the last slot of the log that it has carried out.
        ring: how much of the log's ring is in use, from 0 to 1; when all of it is, calls wait for a snapshot.
        leaders: the last changes of the leader that it has seen: the time in seconds since 1970, and the new one.
        trouble: why it had to begin anew, takes no part, or has calls wait.
        size: of its state, in bytes; of a large one as it was last measured, and what it was told since.
        limit: the most that its state may take now. A call that would make it larger is refused.
        unstored: so many calls that it has carried out are not in the object's storage yet, if it leads.
        messages: that the object has sent.
        objects: that it holds, if it is of a pool.
        restarting: whether it takes no part only until it has restarted.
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


class Status(msgspec.Struct, frozen=True):
    """How an object is.

    Attributes:
        kind: its class.
        machines: the addresses of those that have a part of it; it is lost with most of its memories.
        memories: how many there are.
        silent: so many of them can not be reached by the actor that tells this.
        applied: the last slot of its log that any replica has carried out.
        replicas: by the names of their actors; None: it does not answer.
        joined: the operating system's numbers of other processes that hold it.
        leaders: as `ReplicaStatus.leaders`, of who has seen the newest one.
        storage: the folder or bucket that it is stored in; empty: it ends with its Ray.
        pool: the name of the pool whose processes, log and storage it shares; empty: it has its own.
        moved: why it has left its pool, if it was in one.
        may_lose: so many machines, whichever they are, can be lost now, and it goes on. -1: it has lost too many.
        whole: whether the actor is healthy: it has a leader, all its nodes, memories and replicas, and a storage that
            accepts calls. A draining node does not count.
        lacks: the machines that it waits for, in place of lost or drained ones; empty: it has all.
        failures: the background jobs that are failing, in the actor's processes and in the calling process.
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

    def with_local_failures(self, actor_id: str) -> Status:
        """Return this status with the actor's failures in the calling process added."""
        local = local_failures(actor_id, self.name if self.pool else "")
        return replace(self, failures=tuple(dict.fromkeys([*self.failures, *local])))

    @property
    def leader(self) -> ReplicaStatus | None:
        """The replica that leads. None: a process that joined does, or one is being elected."""
        return next((replica for replica in self.replicas.values() if replica and replica.leads), None)

    @property
    def size(self) -> int:
        """Of its state, in bytes, by who has measured it last."""
        return min((replica.size for replica in self.replicas.values() if replica and replica.limit), default=0)

    @property
    def unstored(self) -> int:
        """So many calls are carried out, but not in its storage yet."""
        return sum(replica.unstored for replica in self.replicas.values() if replica)

    @property
    def messages(self) -> MailStatus:
        """How the messages are that it has sent."""
        return self._newest.messages if self._newest else MailStatus()

    @property
    def objects(self) -> PoolStatus | None:
        """How the objects are that share it, if it is a pool."""
        return self._newest.objects if self._newest else None

    @property
    def _newest(self) -> ReplicaStatus | None:
        known = (replica for replica in self.replicas.values() if replica)
        return max(known, key=lambda replica: (replica.leads, replica.applied), default=None)

    def members(self) -> list[Status]:
        """The status of each object in this pool that was asked for."""
        return [self._of(member) for member in (self.objects.members if self.objects else ())]

    def without_members(self) -> Status:
        """The same without what `members` tells."""
        replicas = {
            name: replace(replica, objects=replace(replica.objects, members=[]))
            if replica and replica.objects
            else replica
            for name, replica in self.replicas.items()
        }
        return replace(self, replicas=replicas)

    def _of(self, member: MemberStatus) -> Status:
        replicas = {
            name: replica
            and replace(
                replica,
                size=member.size,
                limit=min(member.limit, replica.limit),
                messages=member.messages,
                objects=None,
            )
            for name, replica in self.replicas.items()
        }
        failures = tuple(failure for failure in self.failures if failure.member in ("", member.name))
        return replace(self, name=member.name, kind=member.kind, replicas=replicas, pool=self.name, failures=failures)

    @property
    def fatal(self) -> int:
        """So many machines have so many of its memories that it can be lost with them, if all of those live."""
        memories = range(self.memories)
        shares = [len(memories[site :: len(self.machines)]) for site in range(len(self.machines))]
        return next(count for count in range(1, 1 + len(shares)) if 2 * sum(shares[:count]) >= self.memories)


def may_lose(answering: Sequence[int], memories: int) -> int:
    """How many machines an object may lose if so many of its memories answer on each."""
    left = sorted(answering)
    return sum(sum(left[:kept]) >= majority(memories) for kept in range(1, len(left) + 1)) - 1


def mail_status(mails: dict[str, Mail], trouble: Trouble) -> MailStatus:
    """How the messages of some senders are, by the origins of those."""
    due: collections.Counter[str] = collections.Counter()
    troubles: dict[str, str] = {}
    timers, failed, failures = 0, 0, list[str]()
    for sender, mail in mails.copy().items():
        timers, failed = timers + len(mail.timers), failed + mail.failed
        failures += mail.failures
        for receiver, messages in mail.due.copy().items():
            name = receiver.name or "self"
            due[name] += len(messages)
            troubles[name] = troubles.get(name) or trouble(sender, receiver)
    waiting = [(name, count, troubles[name]) for name, count in due.most_common(RECEIVERS)]
    return MailStatus(due.total(), timers, waiting, failed, [*dict.fromkeys(failures)][-FAILURES:])


def pool_status(pool: Pool, members: str, trouble: Trouble) -> PoolStatus:
    """How a pool's members are.

    Args:
        members: the origin of the one that is asked for; or `ALL`, or nothing.
    """
    records = pool.records.copy()
    moved = {departure.name: departure.why for departure in pool.moved.copy().values()}
    for record in records.values():
        if record.leaves:
            moved[record.name] = f"{record.leaves}; {record.trouble or 'it is being moved'}"
    asked = records.values() if members == ALL else [records[members]] if members in records else []
    mails, none = pool.mails.copy(), MailStatus()
    told = [
        MemberStatus(
            one.name,
            one.kind,
            one.size,
            one.state_bytes,
            mail_status({one.origin: mails[one.origin]}, trouble) if one.origin in mails else none,
        )
        for one in asked
    ]
    return PoolStatus(dict(collections.Counter(record.kind for record in records.values())), moved, told)


def running_method(thread: Thread) -> str:
    """Which replicated method runs now, and where: on this thread, or else on another one. Empty: none does."""
    frames = sys._current_frames()
    for ident in sorted(frames, key=lambda ident: ident != thread.ident):
        stack = list(walk_stack(frames[ident]))
        if any(frame.f_code is ReplicaState.install.__code__ for frame, _ in stack):  # it is catching up
            continue
        for (frame, line), (caller, _) in pairwise(stack):
            if caller.f_code is ObjectMachine.carry_out.__code__ and not _is_replication_code(frame):
                return f"all calls wait for {frame.f_code.co_qualname}, at {frame.f_code.co_filename}:{line}"
    return ""


def _is_replication_code(frame: FrameType) -> bool:
    """Return whether a frame runs rayrdma's replication package, as opposed to a method of the actor."""
    return Path(frame.f_code.co_filename).is_relative_to(REPLICATION_SOURCE)


class Metrics:
    """The same for Ray's dashboard and Prometheus."""

    def __init__(self) -> None:
        tags = ("object", "replica")
        self._applied = Gauge("rayrdma_applied_slots", "The last slot that a replica has carried out.", tags)
        self._lag = Gauge("rayrdma_lag_slots", "How many slots a replica is behind the first one.", tags)
        self._ring = Gauge("rayrdma_ring_used", "How much of the ring of the log is in use, from 0 to 1.", tags)
        self._fail_overs = Counter("rayrdma_fail_overs", "How often another process became the leader.", ("object",))
        self._unstored = Gauge("rayrdma_unstored_calls", "Calls that are not in the storage yet.", ("object",))
        self._due = Gauge("rayrdma_due_messages", "Messages that wait for their receivers.", ("object",))
        self._may_lose = Gauge("rayrdma_may_lose_machines", "Machines that an object may lose now.", ("object",))
        self._objects = Gauge("rayrdma_objects", "Objects of a class in a pool.", ("object", "kind"))
        self._moved = Gauge("rayrdma_moved_objects", "Objects that have had to leave a pool.", ("object",))
        self._failing = Gauge("rayrdma_failing_jobs", "Background jobs of an actor that are failing.", ("object",))
        self._kinds: dict[str, int] = {}
        self._seen = 0.0

    def take(self, status: Status) -> None:
        """Show how it is now."""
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
            for kind, count in (dict.fromkeys(self._kinds, 0) | objects.kinds).items():
                self._objects.set(count, {"object": status.name, "kind": kind})
            self._moved.set(len(objects.moved), {"object": status.name})
            self._kinds = objects.kinds
        if status.storage:
            self._unstored.set(status.unstored, {"object": status.name})
        for time, _ in status.leaders:
            if time > self._seen:
                self._fail_overs.inc(1, {"object": status.name})
                self._seen = time
