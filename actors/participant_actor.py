"""The base class of an experiment's process actors and memory actors."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import ray

from rayrdma.actors.clocks import ClockReading, read_clocks
from rayrdma.actors.devices import has_card, why_no_device
from rayrdma.actors.route_probe import RouteProbe, Site
from rayrdma.system.capacity import bytes_available, bytes_below_ulimit, private_bytes
from rayrdma.system.process.omega import pid_namespace

OBJECTS_PER_PARTY = 10
USABLE_SHARE = 0.95
"""Ray kills workers once more than this share of a node's RAM is in use."""


class Usage(NamedTuple):
    """The bytes of a node's RAM that some processes take, and those that are free."""

    used: int
    free: int


def measure_usage(pids: Iterable[int]) -> Usage:
    """Return the usage of these processes on this node."""
    sizes = {}
    for pid in pids:
        with suppress(OSError):  # it has just died
            sizes[pid] = private_bytes(pid)
    used = sum(sizes.values())
    # If all grow in proportion, this is what they can take together before the first one reaches its ``ulimit``.
    below_ulimits = (max(0, bytes_below_ulimit(pid)) * used // size for pid, size in sizes.items() if size)
    return Usage(used, min([bytes_available(USABLE_SHARE), *below_ulimits]))


def host_identity() -> str:
    """Return a string that is equal in two processes exactly if they can share memory (same kernel and /dev/shm)."""
    boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return f"{boot}/{Path('/dev/shm').stat().st_dev}"


def this_site(node: str) -> Site:
    """Return the site of this process, given the name of its node."""
    return Site(node, host_identity(), why_no_device(), has_card())


def collect_garbage_rarely(parties: int) -> None:
    """Scale this actor's interval between collections to its processes or memories, whose objects are long-lived."""
    young, *older = gc.get_threshold()
    gc.set_threshold(max(young, OBJECTS_PER_PARTY * parties), *older)


class ParticipantHost(RouteProbe):
    """The base class of the actors that host a run's processes or memories."""

    def whereabouts(self, nodes: Sequence[str]) -> dict[str, Any]:
        """Return the attributes of this actor's `Participant` that describe its location among the run's ``nodes``."""
        node = ray.get_runtime_context().get_node_id()
        return {
            "pid": os.getpid(),
            "pid_namespace": pid_namespace(),
            "node": node,
            "site": this_site(f"node{nodes.index(node)}"),
        }

    def read_clocks(self) -> ClockReading:
        """Return the clocks of this actor's node."""
        return read_clocks()

    def measure_usage(self, pids: Iterable[int]) -> Usage:
        """Return the RAM that some processes take on this actor's node, and what is free there."""
        return measure_usage(pids)

    def hold(self) -> set[int]:
        """Block forever. The pending call fails when the actor dies, which is how the coordinator detects that."""
        threading.Event().wait()
        return set()
