"""What the actors of processes and those of memories have in common."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Any

import ray

from rayrdma.actors.laboratory.devices import why_no_device


def host_identity() -> str:
    """The same for two processes exactly if they can share memory: one kernel, one /dev/shm."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{Path('/dev/shm').stat().st_dev}"


class PartyHost:
    """An actor that has parties of a run."""

    def whereabouts(self) -> dict[str, Any]:
        """Where this actor runs."""
        node = ray.get_runtime_context().get_node_id()
        return {"pid": os.getpid(), "node": node, "host": host_identity(), "no_device": why_no_device()}

    def hold(self) -> None:
        """Never return: the pending call is how the actor's death is noticed."""
        threading.Event().wait()
