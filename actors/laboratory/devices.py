"""Access to this host's RDMA device. Each actor opens it once and shares it among its processes or memories."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs.here import open_device

if TYPE_CHECKING:
    from rayrdma.transports.verbs.device import Device


@cache
def shared_device() -> Device:
    """Return this host's RDMA device, which is opened on the first call.

    Raises:
        EnvironmentProblem: the host has no usable RDMA device.
    """
    return open_device()


@cache
def why_no_device() -> str:
    """Return the reason why this host has no usable RDMA device, or an empty string if it has one."""
    try:
        shared_device()
    except EnvironmentProblem as error:
        return str(error)
    return ""


def has_software_device() -> bool:
    """Return whether this host's RDMA device is emulated in software, so that its operations use the CPU."""
    return not why_no_device() and shared_device().soft
