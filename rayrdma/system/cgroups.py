"""Read the memory and CPU limits that Linux cgroups put on this process (containers, Slurm, systemd).

Both cgroup v1 and v2 are supported. The process's own group and all of its visible ancestors are read.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

PROCESS = Path("/proc/self")
V1_UNLIMITED_BYTES = 1 << 62
"""A cgroup v1 memory limit of at least this many bytes means "no limit", for which v1 has no keyword."""


def memory_limits() -> Iterator[tuple[int, int]]:
    """Yield the bytes that remain under each memory limit, and that limit.

    The page cache counts as free because the kernel can reclaim it. Files in /dev/shm count as used.
    """
    for group in _groups("memory"):
        # Cgroup v2. memory.high counts as a limit too, because processes above it are throttled to a near stop.
        for name in "memory.max", "memory.high":
            with contextlib.suppress(OSError, ValueError):  # the file is missing, or contains "max" (no limit)
                limit = _number(group / name)
                left = limit - _number(group / "memory.current")
                stats = _memory_stats(group)
                yield left + stats.get("active_file", 0) + stats.get("inactive_file", 0), limit
        # Cgroup v1. Its hierarchical limit also covers ancestor groups that this process cannot see.
        with contextlib.suppress(OSError):
            used, stats = _number(group / "memory.usage_in_bytes"), _memory_stats(group)
            limit = stats.get("hierarchical_memory_limit") or _number(group / "memory.limit_in_bytes")
            if limit < V1_UNLIMITED_BYTES:
                yield limit - used + stats.get("total_active_file", 0) + stats.get("total_inactive_file", 0), limit


def processor_quotas() -> Iterator[float]:
    """Yield each CPU quota, as a number of CPUs (possibly fractional)."""
    for group in _groups("cpu"):
        with contextlib.suppress(OSError, ValueError):  # cgroup v2
            quota, period = map(int, (group / "cpu.max").read_text().split())
            yield quota / period
        with contextlib.suppress(OSError):  # cgroup v1, in which -1 means no limit
            if (quota := _number(group / "cpu.cfs_quota_us")) > 0:
                yield quota / _number(group / "cpu.cfs_period_us")


def _number(file: Path) -> int:
    return int(file.read_text())


def _memory_stats(group: Path) -> dict[str, int]:
    return {kind: int(count) for kind, count in map(str.split, (group / "memory.stat").read_text().splitlines())}


def _groups(controller: str) -> tuple[Path, ...]:
    """Return the directories of this process's cgroup and of its ancestors.

    Membership is read on every call because a process can be moved to another group.
    """
    try:
        return _cgroup_directories(PROCESS, (PROCESS / "cgroup").read_text(errors="surrogateescape"), controller)
    except OSError:  # not Linux, or a kernel without cgroups
        return ()


@cache
def _cgroup_directories(process: Path, memberships: str, controller: str) -> tuple[Path, ...]:
    lines = [line.split(":", 2) for line in memberships.splitlines()]
    groups = {name: PurePosixPath(path) for _, names, path in lines for name in names.split(",")}
    first_version = controller in groups
    group = groups.get(controller if first_version else "")  # the v2 entry has an empty controller name
    for mount in (process / "mountinfo").read_text(errors="surrogateescape").splitlines():
        fields = mount.split(" ")
        kind, options = fields[-3], fields[-1].split(",")
        if (kind == "cgroup" and controller in options) if first_version else kind == "cgroup2":
            # A container mounts only its own subtree, which starts at `root`, so make the group relative to that.
            root, mount_point = map(_unescaped, fields[3:5])
            if group is not None and group.is_relative_to(root) and ".." not in (own := group.relative_to(root)).parts:
                return tuple(Path(mount_point, each) for each in (own, *own.parents))
    return ()


def _unescaped(path: str) -> str:
    """Decode the octal escapes that mountinfo uses for whitespace and backslashes."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
