"""Lets a driver that runs as root use the shared memory of Ray workers that run as another user."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from rayrdma.system.ray_support.ray_private import raylet_socket
from rayrdma.transports.ownership import trust_user

OVERFLOW_UID = Path("/proc/sys/kernel/overflowuid")
"""The file that holds the uid under which a user namespace shows every user that it does not map."""


def trust_ray_user() -> None:
    """If this process is root, trust the user who runs the Ray node that it is connected to.

    That grants nothing new, because a driver already unpickles whatever its node sends. Processes other than root
    cannot enter another user's private directory, so they call over TCP.
    """
    if os.geteuid() != 0 or (path := raylet_socket()) is None:
        return
    with contextlib.suppress(FileNotFoundError):  # the socket is gone if Ray has shut down on this node
        uid = os.lstat(path).st_uid
        if uid != 0 and uid != int(OVERFLOW_UID.read_text()):
            trust_user(uid)
