"""The limits that Linux's control groups put on this process, as containers, Slurm and systemd set them.

Both versions of control groups are read, and every group above that of the process, as far as it can see them.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

PROCESS = Path("/proc/self")
UNLIMITED = 1 << 62
"""Version 1 has no word for a memory without a limit, but a number above this one."""


def free_bytes() -> Iterator[int]:
    """How much memory is left below each limit. Cached files count as free, for they make room; /dev/shm does not."""
    for group in _groups("memory"):
        for name in "memory.max", "memory.high":  # Version 2. Above the second, processes all but stand still.
            with contextlib.suppress(OSError, ValueError):  # there is no such file, or it says "max"
                left = _number(group / name) - _number(group / "memory.current")
                kinds = _kinds(group)
                yield left + kinds.get("active_file", 0) + kinds.get("inactive_file", 0)
        with contextlib.suppress(OSError):  # Version 1. It also tells of limits above that are not seen.
            used, kinds = _number(group / "memory.usage_in_bytes"), _kinds(group)
            most = kinds.get("hierarchical_memory_limit") or _number(group / "memory.limit_in_bytes")
            if most < UNLIMITED:
                yield most - used + kinds.get("total_active_file", 0) + kinds.get("total_inactive_file", 0)


def processor_quotas() -> Iterator[float]:
    """How many processors' worth of time each limit allows."""
    for group in _groups("cpu"):
        with contextlib.suppress(OSError, ValueError):  # version 2
            quota, period = map(int, (group / "cpu.max").read_text().split())
            yield quota / period
        with contextlib.suppress(OSError):  # version 1, where -1 is no limit
            if (quota := _number(group / "cpu.cfs_quota_us")) > 0:
                yield quota / _number(group / "cpu.cfs_period_us")


def _number(file: Path) -> int:
    return int(file.read_text())


def _kinds(group: Path) -> dict[str, int]:
    return {kind: int(count) for kind, count in map(str.split, (group / "memory.stat").read_text().splitlines())}


def _groups(controller: str) -> tuple[Path, ...]:
    """The folders of this process's group and of those above it. It is asked each time, for a process can be moved."""
    try:
        return _folders(PROCESS, (PROCESS / "cgroup").read_text(errors="surrogateescape"), controller)
    except OSError:  # this is no Linux, or one without control groups
        return ()


@cache
def _folders(process: Path, memberships: str, controller: str) -> tuple[Path, ...]:
    lines = [line.split(":", 2) for line in memberships.splitlines()]
    groups = {name: PurePosixPath(path) for _, names, path in lines for name in names.split(",")}
    first_version = controller in groups
    group = groups.get(controller if first_version else "")  # version 2 names no controller
    for mount in (process / "mountinfo").read_text(errors="surrogateescape").splitlines():
        fields = mount.split(" ")
        kind, options = fields[-3], fields[-1].split(",")
        if (kind == "cgroup" and controller in options) if first_version else kind == "cgroup2":
            root, place = map(_unescaped, fields[3:5])  # a container has only its own part of the tree
            if group is not None and group.is_relative_to(root) and ".." not in (own := group.relative_to(root)).parts:
                return tuple(Path(place, each) for each in (own, *own.parents))
    return ()


def _unescaped(path: str) -> str:
    """The table of mounts has blanks and backslashes as octal numbers."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), path)
