"""Chooses TCP ports for servers that other processes will start."""

from __future__ import annotations

import secrets
import socket
from pathlib import Path

from rayrdma.model.errors import EnvironmentProblem

FIRST_PORT = 20_000
"""Ray's workers listen on the ports below this one."""
MAX_ATTEMPTS = 100

_chosen: set[int] = set()


def free_port() -> int:
    """Return an unused port that this process has not chosen before.

    The port lies outside the ephemeral range. A port from ``bind(("", 0))`` lies inside, so the kernel may assign it to
    another socket before the server binds it.
    """
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    candidates = max(range(FIRST_PORT, first), range(last + 1, 1 << 16), key=len) or range(FIRST_PORT, 1 << 16)
    for _ in range(MAX_ATTEMPTS):
        if (port := secrets.choice(candidates)) not in _chosen and _can_bind(port):
            _chosen.add(port)
            return port
    raise EnvironmentProblem(f"found no free TCP port from {candidates[0]} to {candidates[-1]}; stop some servers")


def _can_bind(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("", port))
        except OSError:
            return False
    return True
