"""Selection of this host's RDMA device, automatically or through ``RAYRDMA_DEVICE``."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.transports.verbs.pyverbs_link import DEBIAN, check

if TYPE_CHECKING:
    from .device import Device

VARIABLE = "RAYRDMA_DEVICE"
"""The environment variable that selects a host's device, as ``NAME[:PORT[:GID]]``. The value ``none`` disables verbs.
"""


def open_device() -> Device:
    """Open this host's RDMA device.

    Raises:
        EnvironmentProblem: there is no usable device, or verbs are disabled.
    """
    wanted = os.environ.get(VARIABLE, "")
    if wanted == "none":
        raise EnvironmentProblem(f"{VARIABLE}=none disables verbs on this host")
    try:
        from .device import Choice, Device
    except ImportError as error:
        check(DEBIAN)
        raise EnvironmentProblem(f"pyverbs cannot be imported here ({error}); run make verbs") from None
    return Device(Choice.parse(wanted))
