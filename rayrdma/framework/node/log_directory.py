"""The shared-memory directory through which the processes of one node share a replicated actor's log.

`LogDirectory` owns the directory's lifecycle. Its contents are managed by `segments` (the memories, which are the
copies of the log) and `membership` (the replicas' processes). Clients connect to those processes through `dialing`. A
*share* is the part of the log that one node hosts.

A sweeper process removes the directory soon after Ray exits on the node, no matter which processes were killed.

This module has no threads or locks. Processes coordinate through marker files and atomic renames.

A *memory set* is the group of memories that the log lives on at one time. The log moves to a new set when a node is
lost or drained.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Iterator, Sequence

import msgspec

from rayrdma.framework.core.consensus.entries import LogShape, MemorySet
from rayrdma.framework.node.errors import DirectoryGone, MajorityLost, explain_full_shared_memory
from rayrdma.framework.node.membership import Membership
from rayrdma.framework.node.ray_user import trust_ray_user
from rayrdma.framework.node.segments import SHAPE_FILE, MachineShare, MachineShares, Segments
from rayrdma.framework.storage.journal import Moved
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import Region
from rayrdma.system.process.sweeper import create_swept_directory
from rayrdma.transports import SHARED_MEMORY
from rayrdma.transports.blob_files import BlobFiles
from rayrdma.transports.ownership import check_directory, is_private, open_trusted
from rayrdma.transports.shm import BadSegment

REMOVAL_ATTEMPTS = 5


class LogDirectory:
    """A view of one log's shared-memory directory on this node. The directory may not exist, or may be removed later.

    `segments` and `membership` cache the log's layout when they first read it; call `reload` to see a newer layout.
    The lifecycle properties (`removed`, `moved`, `vacated`, `taken_over`) check the file system on every access.

    Args:
        name: the directory's name under /dev/shm.

    Attributes:
        path: the directory's full path.
        segments: the memories on this node, and the placement of all memories.
        membership: the replicas' processes on this node.
        blobs: the large values on this node.
    """

    def __init__(self, name: str) -> None:
        self.path = SHARED_MEMORY / name
        self.segments = Segments(self.path)
        self.membership = Membership(self.path)
        self.blobs = BlobFiles(self.path)
        trust_ray_user()

    def reload(self) -> LogDirectory:
        """Return a new view of the directory, with empty caches. This view keeps what it has cached."""
        return LogDirectory(self.path.name)

    def create(self, shape: LogShape, max_processes: int, owner_pid: int) -> None:
        """Create the directory, unless it exists already.

        Args:
            shape: the dimensions of the log.
            max_processes: the maximum number of processes at a time, on all nodes together. Each of them takes space
                in every memory, whether it is running or not.
            owner_pid: the directory is removed when the process with this pid exits.
        """
        check_directory(self.path)
        if (self.path / SHAPE_FILE).exists():
            return
        shutil.rmtree(self.path, ignore_errors=True)
        create_swept_directory(self.path, owner_pid)
        self.membership.record_pid_namespace()
        self.segments.write_shape(shape, max_processes)

    def add_memory_set(
        self, shares: MachineShares, local_share: MachineShare | None, extra_regions: Sequence[Region] = ()
    ) -> MachineShares:
        """Record the placement of a set of memories, and create this node's part. `Segments.activate` puts it to use.

        Args:
            shares: the memories and process ids of each node.
            local_share: this node's entry in ``shares``, or None if this node hosts no part of the set.
            extra_regions: regions that each memory holds in addition to those of the log.

        Returns:
            The placement that is in effect. If one was already recorded for this set, it is kept and nothing changes.
        """
        first = min(memory for share in shares for memory in share.memories)
        if (recorded := self.segments.read_shares(first)) is not None:
            return recorded
        if local_share is not None:
            self.blobs.create()
            self.segments.create(local_share.memories, extra_regions, bool(local_share.verbs_server))
            self.membership.assign_ids(local_share.ids)
            (self.path / "vacated").unlink(missing_ok=True)
        self.segments.write_shares(first, shares)
        return shares

    def open_to_other_nodes(self, ids: tuple[int, int], address: str) -> None:
        """Turn a single-node log into a multi-node one that has only this node so far. Local replicas then restart.

        Args:
            ids: the process ids that this node keeps.
            address: the address of this node's memory actor.
        """
        (share,) = self.segments.shares
        self.membership.assign_ids(ids)
        self.segments.write_shares(0, (msgspec.structs.replace(share, ids=ids, address=address),))

    def locate_memory(self, memory: int) -> MachineShare:
        """Return the share of the node that hosts a memory.

        Raises:
            EnvironmentProblem: the log has moved off this node, so replicas here must not connect to the memory.
        """
        shares = self.segments.read_shares(memory - memory % len(self.segments.active_set.memories)) or ()
        for share in () if self.vacated else shares:
            if memory in share.memories:
                return share
        raise EnvironmentProblem("the actor has moved off this node, which was drained or considered lost")

    @property
    def moved(self) -> bool:
        """Whether the log has moved to another memory set, or begun to spread, since this view cached its placement."""
        with contextlib.suppress(DirectoryGone):
            cached, current = self.segments, self.reload().segments
            return current.active_set != cached.active_set or (cached.single_node and not current.single_node)
        return False

    def vacate(self, shares: MachineShares, memories: MemorySet) -> None:
        """Give up this node's part of the log, and point local clients to the new placement. Local replicas then leave.

        Another node inherits this node's process ids, and two processes with the same id must never reach the same
        memory. So the order matters: the new memories are published here only after no local replica can start or
        connect to them any more.

        Args:
            shares: the placement of the new memory set, which does not include this node.
            memories: the new memory set.
        """
        self.membership.revoke_ids()  # 1. No new replica can claim an id.
        (self.path / "vacated").touch()  # 2. `locate_memory` fails for the replicas that are still running.
        self.add_memory_set(shares, None)  # 3. Only now can clients learn the new placement.
        self.segments.activate(memories)
        self.segments.remove_all()
        self.blobs.remove()
        # An abandoned move may have recorded the placement of a later memory set.
        self.segments.discard_shares_after(memories.memories[0])

    @property
    def vacated(self) -> bool:
        """Whether the actor has moved off this node while the node kept running."""
        return os.access(self.path / "vacated", os.F_OK)

    @property
    def has_share(self) -> bool:
        """Whether this node hosts a part of the log right now. A directory that was vacated or recreated has none."""
        return self.membership.has_ids and not self.removed

    @contextlib.contextmanager
    def explain_errors(self) -> Iterator[None]:
        """Convert the errors of a block that uses the directory into `DirectoryGone` and `SharedMemoryFull`."""
        had_share = self.has_share
        try:
            with explain_full_shared_memory():
                yield
        except Exception as error:
            if (had_share or isinstance(error, FileNotFoundError | BadSegment)) and not self.has_share:
                raise DirectoryGone from error
            raise

    def mark_majority_lost(self) -> None:
        """Record that a majority of the memories is lost, so that `check_available` raises `MajorityLost`."""
        (self.path / "lost").touch()

    def mark_taken_over(self) -> None:
        """Record that another cluster has restored the actor from its storage and now owns it."""
        with contextlib.suppress(FileNotFoundError):  # the actor was stopped
            (self.path / "elsewhere").touch()

    @property
    def taken_over(self) -> bool:
        """Whether another cluster now owns the actor."""
        return (self.path / "elsewhere").exists()

    def mark_stopping(self) -> None:
        """Record that the actor's processes are about to be stopped, one after another."""
        with contextlib.suppress(OSError):  # nothing may prevent the stop, and only a log message depends on this
            (self.path / "stopping").touch()

    @property
    def is_stopping(self) -> bool:
        """Whether the actor is being stopped, or has been."""
        return (self.path / "stopping").exists() or self.removed

    def check_available(self) -> None:
        """Raise an error if no replica will ever respond through this directory again.

        Raises:
            UntrustedPath: the directory is not private to a trusted user.
            Moved: another cluster now owns the actor.
            MajorityLost: a majority of the memories is lost.
            DirectoryGone: the directory no longer exists.
        """
        check_directory(self.path)
        if self.taken_over:
            raise Moved
        if (self.path / "lost").exists():
            raise MajorityLost("a majority of the actor's log copies was lost with the nodes that hosted them")
        if not (self.path / SHAPE_FILE).exists():
            raise DirectoryGone

    def remove(self) -> None:
        """Crash the local memories, so that no later request gets a response from them, and delete the directory."""
        if not is_private(self.path):  # the directory is gone, or another user has recreated it
            return
        self.segments.crash_all()
        for _ in range(REMOVAL_ATTEMPTS):  # a replica that is still running may add a file meanwhile
            shutil.rmtree(self.path, ignore_errors=True)
            if not self.path.exists():
                return

    @property
    def removed(self) -> bool:
        """Whether the directory was removed or emptied, even if another user has recreated it since."""
        try:
            os.close(open_trusted(self.path / SHAPE_FILE, os.O_RDONLY))
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return True
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE):
                raise
            return not (self.path / SHAPE_FILE).exists()  # out of file descriptors; this check needs none
        return False
