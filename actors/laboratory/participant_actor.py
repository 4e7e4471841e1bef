"""The base class of an experiment's process actors and memory actors."""

from __future__ import annotations

import gc
import os
import threading
from pathlib import Path
from typing import Any

import ray

from rayrdma.actors.laboratory.devices import why_no_device

OBJECTS_PER_PARTY = 10


def host_identity() -> str:
    """Return a string that is equal in two processes exactly if they can share memory (same kernel and /dev/shm)."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{Path('/dev/shm').stat().st_dev}"


def collect_garbage_rarely(parties: int) -> None:
    """Scale this actor's interval between collections to its processes or memories, whose objects are long-lived."""
    young, *older = gc.get_threshold()
    gc.set_threshold(max(young, OBJECTS_PER_PARTY * parties), *older)


class ParticipantHost:
    """The base class of the actors that host a run's processes or memories."""

    def whereabouts(self) -> dict[str, Any]:
        """Return this actor's PID, Ray node id and host identity, and why it lacks an RDMA device, if it does."""
        node = ray.get_runtime_context().get_node_id()
        return {"pid": os.getpid(), "node": node, "host": host_identity(), "no_device": why_no_device()}

    def hold(self) -> set[int]:
        """Block forever. The pending call fails when the actor dies, which is how the coordinator detects that."""
        threading.Event().wait()
        return set()
