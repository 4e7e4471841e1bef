"""Report the available CPUs and memory.

Callers check before a large allocation, because an error with an estimate is more useful than an out-of-memory kill.
"""

from __future__ import annotations

import math
import os
import resource
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

from rayrdma.model.errors import UsageError
from rayrdma.system import cgroups

BYTES_PER_NODE = 200
"""A lower estimate of the memory needed per node of a graph that is read from a file."""


class NotEnoughMemory(UsageError):
    """A request needs more memory than is free at this moment."""


def processors() -> int:
    """Return the number of usable CPUs: the size of the affinity mask, capped by any cgroup quota."""
    # macOS has no affinity masks.
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([count, *map(math.ceil, cgroups.processor_quotas())])


def bytes_available(usable_share: float = 1.0) -> int:
    """Return the bytes of RAM that this process can still allocate, given the host's free memory and cgroup limits.

    Args:
        usable_share: the share of the host's memory, and of each limit, that may be in use.
    """
    host = psutil.virtual_memory()
    limits: list[tuple[int, int]] = [(host.available, host.total), *cgroups.memory_limits()]
    return max(0, min(free - int(total * (1 - usable_share)) for free, total in limits))


def bytes_below_ulimit(pid: int | str = "self") -> int:
    """Return how much a process that has the limits of this one can still grow. Those apply to each process alone."""
    free = sys.maxsize
    for kind, field in (resource.RLIMIT_AS, 0), (resource.RLIMIT_DATA, 5):
        if (cap := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
            with suppress(OSError):  # macOS has no /proc
                pages = int(Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split()[field])
                free = min(free, cap - pages * resource.getpagesize())
    return free


def private_bytes(pid: int | str = "self") -> int:
    """Return the resident memory of a process, without mapped files and shared memory."""
    # Every simulated run calls this, and `open` would take several times as long.
    descriptor = os.open(f"/proc/{pid}/statm", os.O_RDONLY)
    try:
        resident_pages, shared_pages = map(int, os.read(descriptor, 256).split()[1:3])
    finally:
        os.close(descriptor)
    return (resident_pages - shared_pages) * os.sysconf("SC_PAGE_SIZE")


def require_bytes(needed: int, what: str) -> None:
    """Check that ``needed`` bytes of RAM are available for the job that ``what`` describes.

    Raises:
        UsageError: they are not. The message gives the needed and the available amount.
    """
    available = bytes_available()
    if needed > available:
        raise NotEnoughMemory(_describe_shortage(needed, available, what))


def require_own_bytes(needed: int, what: str, remedy: Callable[[float], str] | None = None) -> None:
    """Like `require_bytes`, for memory that this process allocates itself, so that ``ulimit -v`` and ``-d`` count.

    Args:
        remedy: returns the end of the message, given the share of ``needed`` that is available.
    """
    available = max(0, min(bytes_available(), bytes_below_ulimit()))
    if needed > available:
        advice = "" if remedy is None else f"; {remedy(available / needed)}"
        raise NotEnoughMemory(_describe_shortage(needed, available, what) + advice)


def _describe_shortage(needed: int, available: int, what: str) -> str:
    return f"{what} would take about {format_byte_count(needed)}, but only {format_byte_count(available)} are free"


def format_byte_count(count: int) -> str:
    """Format a byte count in binary units, such as ``37.3 GiB``."""
    size, unit = float(count), "bytes"
    for larger in ("KiB", "MiB", "GiB", "TiB", "PiB"):
        if size < 1024:
            break
        size, unit = size / 1024, larger
    return f"{size:,.1f} {unit}"
