"""Access to this host's RDMA device. Each actor opens it once and shares it among its processes or memories."""

from __future__ import annotations

import os
from functools import cache
from typing import TYPE_CHECKING

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs.here import VARIABLE, check_usable_for_actors, open_device
from rayrdma.transports.verbs.pyverbs_link import SYSFS

if TYPE_CHECKING:
    from rayrdma.transports.verbs.device import Device

DEVICE_REMEDY = "check the devices with rayrdma doctor, or use --transport tcp"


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
        check_usable_for_actors()
        shared_device()
    except EnvironmentProblem as error:
        return str(error)
    return ""


def has_card() -> bool:
    """Return whether this host has an RDMA device that runs are meant to use, even if it is unusable."""
    if os.environ.get(VARIABLE) == "none":
        return False
    try:
        from rayrdma.transports.verbs.device import device_names
    except ImportError:
        return any(SYSFS.glob("*"))
    return bool(device_names())


def why_device_failed() -> str:
    """Return why the device that this actor has opened no longer works, or an empty string."""
    try:
        if not why_no_device():
            shared_device().check()
    except EnvironmentProblem as error:
        return str(error).partition(";")[0]
    return ""


def has_software_device() -> bool:
    """Return whether this host's RDMA device is emulated in software, so that its operations use the CPU."""
    return not why_no_device() and shared_device().soft
