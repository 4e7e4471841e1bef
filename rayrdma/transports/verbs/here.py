"""Selection of this host's RDMA device, automatically or through ``RAYRDMA_DEVICE``."""

from __future__ import annotations

import math
import os
import resource
from pathlib import Path
from typing import TYPE_CHECKING

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs.pyverbs_link import DEBIAN, SYSFS, check

if TYPE_CHECKING:
    from .device import Device

VARIABLE = "RAYRDMA_DEVICE"
"""The environment variable that selects a host's device, as ``NAME[:PORT[:GID]]``. The value ``none`` disables verbs.
"""
TRAFFIC_CLASS_VARIABLE = "RAYRDMA_TRAFFIC_CLASS"
"""The environment variable that sets the traffic class of a host's packets. RoCE is often lossless in only one."""
MIN_LOCKABLE_BYTES = 256 << 20
"""The lowest limit on locked memory with which a replicated actor uses verbs. Its logs alone may take half of that."""
RDMA_JOB = "RDMA"
"""The start of the names under which a `VerbsServer` reports its failures."""
_CAP_IPC_LOCK = 14


def open_device() -> Device:
    """Open this host's RDMA device.

    Raises:
        EnvironmentProblem: there is no usable device, verbs are disabled, or a setting is malformed.
    """
    wanted = os.environ.get(VARIABLE, "")
    if wanted == "none":
        raise EnvironmentProblem(f"{VARIABLE}=none disables verbs on this host")
    try:
        from .device import Choice, Device
    except ImportError as error:
        if not any(SYSFS.glob("*")):
            raise EnvironmentProblem(
                "there is no RDMA device here, and no pyverbs; docs/reference/rdma.md explains how to set up both"
            ) from None
        check(DEBIAN)
        raise EnvironmentProblem(f"pyverbs cannot be imported here ({error}); run make verbs") from None
    return Device(Choice.parse(wanted), _traffic_class())


def _traffic_class() -> int:
    text = os.environ.get(TRAFFIC_CLASS_VARIABLE) or "0"
    if not (text.isdecimal() and len(text) <= 3 and int(text) <= 255):
        raise EnvironmentProblem(
            f"{TRAFFIC_CLASS_VARIABLE}={text!r} is not a traffic class; use 0 to 255, such as 104 for DSCP 26"
        )
    return int(text)


def lockable_bytes() -> float:
    """Return how much memory this process may register with a device; infinity if there is no limit."""
    limit, _ = resource.getrlimit(resource.RLIMIT_MEMLOCK)
    capabilities = Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0]
    return math.inf if limit == resource.RLIM_INFINITY or int(capabilities, 16) >> _CAP_IPC_LOCK & 1 else limit


def check_usable_for_actors() -> str:
    """Return the description of the device that replicated actors would use on this host.

    Raises:
        EnvironmentProblem: there is no usable device, or too little memory may be locked.
    """
    device = open_device()
    device.close()
    if (limit := lockable_bytes()) < MIN_LOCKABLE_BYTES:
        raise EnvironmentProblem(
            f"only {int(limit) >> 10:,} KiB may be locked, and verbs needs {MIN_LOCKABLE_BYTES >> 20} MiB; start Ray "
            "after ulimit -l unlimited, or give its container the capability IPC_LOCK"
        )
    return str(device)
