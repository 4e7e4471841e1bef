"""Reports how much memory a node can use before Ray's memory monitor kills a worker."""

from __future__ import annotations

import os

from rayrdma.system.capacity import bytes_available

DEFAULT_THRESHOLD = 0.95
"""Ray's default for the share of a node's memory above which it kills workers."""
ALLOWANCE_BYTES = 64 << 20
"""What counts as free even above the threshold, so that a greedy neighbour does not stop locks and small actors."""


def free_ram_bytes() -> int:
    """Return the bytes that can be allocated within the host's memory, its cgroups and the monitor's threshold."""
    free = bytes_available(_threshold())
    return free if free >= ALLOWANCE_BYTES else min(ALLOWANCE_BYTES, bytes_available())


def _threshold() -> float:
    """Return the monitor's threshold from the environment, which workers inherit from their raylet."""
    if os.environ.get("RAY_memory_monitor_refresh_ms") == "0":  # noqa: SIM112
        return 1.0
    try:
        return min(1.0, float(os.environ["RAY_memory_usage_threshold"]))  # noqa: SIM112
    except (KeyError, ValueError):
        return DEFAULT_THRESHOLD
