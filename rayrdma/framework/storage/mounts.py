"""Refuses a directory on a network file system whose clients cache listings.

An owner learns of a rival's claim by listing the actor's directory (rule K3 in `storage.journal`). With a
cached listing, two clusters could own one actor, and one of them would lose acknowledged calls.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from rayrdma.framework.storage.files import local_path
from rayrdma.framework.storage.paths import storage_path_of
from rayrdma.model.errors import EnvironmentProblem

MOUNT_TABLE = Path("/proc/self/mounts")
_NFS_UNCACHED = [{"noac"}, {"acregmax=0", "acdirmax=0"}]
_SMB_UNCACHED = [{"actimeo=0"}, {"acregmax=0", "acdirmax=0"}]
UNCACHED_OPTIONS = {"nfs": _NFS_UNCACHED, "nfs4": _NFS_UNCACHED, "cifs": _SMB_UNCACHED, "smb3": _SMB_UNCACHED}
"""For each type of file system, the ways in which the kernel lists a mount that has ``actimeo=0``."""
COHERENT_FUSE = frozenset(
    f"fuse.{name}" for name in ("bindfs", "ceph-fuse", "encfs", "fuse-overlayfs", "gocryptfs", "grpcfuse", "mergerfs")
)
"""The FUSE drivers that serve one host's disk, or keep their caches coherent. Any other may cache listings, as s3fs and
gcsfuse do, and the mount table does not show a driver's own options."""


def check_mount(actor_path: str) -> None:
    """Raise EnvironmentProblem if this node may list an actor's directory from a cache."""
    if (directory := local_path(actor_path)) is None:
        return
    point, kind, options = _mount_of(Path(os.path.realpath(directory)))
    if kind.partition(".")[0] == "fuse" and kind not in COHERENT_FUSE:
        raise EnvironmentProblem(
            f"{storage_path_of(actor_path)} is on {kind}, which may cache listings, so two clusters could own one "
            "actor; use the bucket's own URI, such as s3://bucket/prefix, or copy the directory to a disk or to NFS"
        )
    if kind in UNCACHED_OPTIONS and not any(each <= options for each in UNCACHED_OPTIONS[kind]):
        raise EnvironmentProblem(
            f"{storage_path_of(actor_path)} is on {kind}, which caches listings, so two clusters could own one actor; "
            f"mount {point} with the option actimeo=0 on every node"
        )


def _mount_of(directory: Path) -> tuple[Path, str, set[str]]:
    """Return the mount point, the type and the options of the file system that has a directory."""
    found = Path("/"), "", set[str]()
    for line in os.fsdecode(MOUNT_TABLE.read_bytes()).split("\n")[:-1]:
        _, escaped, kind, options, *_ = line.split(" ")
        point = Path(re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), escaped))
        # Of several mounts on one point, the last is visible.
        if directory.is_relative_to(point) and point.is_relative_to(found[0]):
            found = point, kind, set(options.split(","))
    return found
