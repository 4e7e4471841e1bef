"""The processes that run a log's replicas on this node: their ids, pids, liveness and socket paths.

A *process id* identifies a replica within the log and is unrelated to the operating system's pid. Each node owns a
range of ids. A replica claims one by locking the file ``<id>.lock``, so the kernel frees the id when the replica dies.
The file ``leader`` names the latest known leader, which saves new callers a redirect.

A directory belongs to one PID namespace, that of the node's Ray workers. Its files name processes by pid, and readers
watch and kill those. Another container may share /dev/shm, but there the same pids name strangers. Its processes
therefore see no ids here: they call the actor as if from another node, and cannot hold a replica.

Locks: there are only file locks. A claim first locks the file ``lives``, which counts incarnations, and then tries the
ids' locks without blocking.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from rayrdma.framework.node.errors import DirectoryGone
from rayrdma.framework.node.metadata import write_metadata
from rayrdma.model.cached import cached_property
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.files import replacing
from rayrdma.system.process.omega import is_process_dead, is_process_running, pid_namespace
from rayrdma.system.process.robust_mutex import RobustMutex
from rayrdma.transports.ownership import UntrustedPath, read_private

PID_NAMESPACE_FILE = "pid-namespace"
_decode_id_range = msgspec.msgpack.Decoder(tuple[int, int]).decode


class ReplicaId(NamedTuple):
    """The identity of one incarnation of a replica.

    Attributes:
        process: the process id. No other replica has it while this one holds ``lock``.
        life: the incarnation number, which is higher than that of every earlier claim in the same directory.
        lock: the file descriptor whose lock reserves ``process``. Closing it frees the id.
    """

    process: int
    life: int
    lock: int


class Membership:
    """The registry of a log's processes on this node.

    An instance reads the range of ids once and caches it, so it does not notice a later change. To see the current
    range, use the new ``membership`` of the directory that `LogDirectory.reload` returns.

    Args:
        path: the log's shared-memory directory.
    """

    def __init__(self, path: Path) -> None:
        self._path, self._server_pid = path, 0

    def record_pid_namespace(self) -> None:
        """Record that the pids in this new directory are those of the caller's namespace."""
        write_metadata(self._path / PID_NAMESPACE_FILE, pid_namespace())

    @property
    def is_in_other_pid_namespace(self) -> bool:
        """Whether the directory's pids mean nothing to this process."""
        try:
            return msgspec.msgpack.decode(read_private(self._path / PID_NAMESPACE_FILE), type=str) != pid_namespace()
        except FileNotFoundError:  # the directory is gone, and so holds no pids
            return False

    @cached_property
    def ids(self) -> range:
        """The process ids that belong to this node. Empty if it hosts no part of the log in this PID namespace."""
        try:
            ids = range(*_decode_id_range(read_private(self._path / "ids")))
        except FileNotFoundError:
            return range(0)
        return range(0) if self.is_in_other_pid_namespace else ids

    @property
    def has_ids(self) -> bool:
        """Whether this node has a range of ids right now, in a directory that this user can enter. Never cached."""
        return os.access(self._path / "ids", os.F_OK)

    def assign_ids(self, ids: tuple[int, int]) -> None:
        """Give this node a range of process ids, as its start and exclusive end."""
        write_metadata(self._path / "ids", ids)

    def revoke_ids(self) -> None:
        """Take this node's range of ids away, so that `claim_id` fails from now on."""
        (self._path / "ids").unlink(missing_ok=True)

    def claim_id(self, leads: bool = False, process: int | None = None) -> ReplicaId:
        """Reserve a process id for a new replica.

        Args:
            leads: if True, prefer an id below all claimed ones on this node, and otherwise a higher one. The lower id
                wins an election between replicas of the same priority.
            process: the exact id to claim, or None to choose a free one.

        Raises:
            EnvironmentProblem: all ids of this node are taken, or the requested id is not free.
            DirectoryGone: this node has no ids any more.
        """
        vars(self).pop("ids", None)  # another node may have inherited the cached range
        if not self.ids:
            raise DirectoryGone
        free: dict[int, int] = {}
        counter = os.open(self._path / "lives", os.O_CREAT | os.O_APPEND | os.O_WRONLY, 0o600)
        try:
            fcntl.flock(counter, fcntl.LOCK_EX)  # serializes claims, because each one briefly locks all free ids
            os.write(counter, b".")
            incarnation = os.lseek(counter, 0, os.SEEK_CUR)
            for candidate in self.ids:
                if (lock := self._try_lock(candidate)) is not None:
                    free[candidate] = lock
            wanted = self._choose_id(list(free), leads) if process is None else process
            if wanted is None:
                raise EnvironmentProblem(
                    f"{len(self.ids)} processes on this node already hold a replica of this actor, which is the "
                    "maximum; have one of them leave first"
                )
            if wanted not in free:
                pid = self.pid(wanted)
                raise EnvironmentProblem(
                    f"process {pid} already has number {wanted} and is still alive; choose another number"
                )
            return ReplicaId(wanted, incarnation, free.pop(wanted))
        finally:
            for descriptor in (*free.values(), counter):
                os.close(descriptor)

    def _choose_id(self, free: Sequence[int], leads: bool) -> int | None:
        """Return the free id just below the lowest claimed id if ``leads``, or else the first free one above it.

        If that side has no free id, use the other side; return None if no id is free. The first replica starts near
        the middle of the range, which leaves ids on both sides.
        """
        middle = self.ids[len(self.ids) // 2]
        lowest = next((process for process in self.ids if process not in free), middle)
        below = [candidate for candidate in free if candidate < lowest]
        above = [candidate for candidate in free if candidate > lowest]
        return next(iter([*reversed(below), *above] if leads else [*above, *below]), None)

    def _try_lock(self, process: int) -> int | None:
        """Lock a process id and return the lock's file descriptor, or None if the id is taken.

        If the holder dies, the kernel releases the lock only after all of the holder's threads have exited.
        """
        lock = os.open(self._path / f"{process}.lock", os.O_CREAT | os.O_RDWR, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            return None
        return lock

    def register(self, process: int) -> None:
        """Publish the caller's pid under a process id, and create the mutex that shows that it is alive.

        The caller must already be listening on its socket, because clients connect as soon as they see the pid.
        """
        RobustMutex.create(self._path / f"{process}.mutex")
        with replacing(self._path / f"{process}.pid") as draft:
            draft.write_text(str(os.getpid()))

    def unregister(self, process: int) -> None:
        """Withdraw the pid of a replica that has stopped. Its operating-system process may keep running."""
        (self._path / f"{process}.pid").unlink(missing_ok=True)

    def pid(self, process: int) -> int | None:
        """Return the pid that is registered under a process id. That process may have exited since.

        Returns:
            The pid; 0 if none is registered; None if the id belongs to another node.
        """
        if process not in self.ids:
            return None
        try:
            return int(read_private(self._path / f"{process}.pid"))
        except (FileNotFoundError, UntrustedPath):
            return 0

    def mutex(self, process: int) -> RobustMutex | None:
        """Return the mutex that a process holds while it is alive, or None if it is not registered on this node."""
        if process not in self.ids:  # a replica that had this id before the actor spread has left its file here
            return None
        try:
            return RobustMutex(self._path / f"{process}.mutex")
        except (FileNotFoundError, UntrustedPath):
            return None

    def registered(self) -> list[int]:
        """Return the ids of this node's registered processes in ascending order, including those that were killed."""
        return sorted(int(path.stem) for path in self._path.glob("*.pid"))

    def alive(self) -> Iterator[int]:
        """Yield the ids of this node's live processes in ascending order."""
        return (process for process in self.registered() if not is_process_dead(self.pid(process) or 0))

    def record_leader(self, process: int) -> None:
        """Publish the id of a new leader, which may be on another node."""
        # It is only a hint, so a full /dev/shm or a concurrent writer must not stop the election.
        with contextlib.suppress(OSError, UntrustedPath):
            if self.presumed_leader() != process:
                write_metadata(self._path / "leader", process)

    def presumed_leader(self) -> int | None:
        """Return the id that was last passed to `record_leader`, if any. That process may have died since."""
        try:
            return msgspec.msgpack.decode(read_private(self._path / "leader"), type=int)
        except (OSError, UntrustedPath, msgspec.DecodeError):
            return None

    def last_follower(self) -> int:
        """Return the highest id of a live follower on this node; else that of its leader, or 0 if nobody is alive."""
        leader = self.presumed_leader()
        return max(self.alive(), key=lambda process: (process != leader, process), default=0)

    def socket_path(self, process: int) -> str:
        """Return the path of the Unix socket on which a process accepts requests."""
        return str(self._path / f"{process}.socket")

    def live_socket_path(self, process: int) -> str:
        """Return the socket path of ``process``, or that of another process on this node if it is dead or paused."""
        alive = list(self.alive())
        candidates = [each for each in alive if is_process_running(self.pid(each) or 0)] or alive
        if process not in candidates:
            leader = self.presumed_leader()
            process = min(candidates, key=lambda each: each != leader, default=process)
        return self.socket_path(process)

    def register_server(self) -> None:
        """Record that this process serves the other nodes. The file is empty, so that it fits into a full /dev/shm."""
        for path in self._path.glob("*.server"):
            path.unlink()
        (self._path / f"{os.getpid()}.server").touch()

    def is_server_running(self) -> bool:
        """Return whether the process that serves the other nodes is alive and not paused."""
        if is_process_running(self._server_pid):
            return True
        with contextlib.suppress(OSError):  # the directory is being removed
            self._server_pid = max((int(path.stem) for path in self._path.glob("*.server")), default=0)
        return is_process_running(self._server_pid)
