"""`rayrdma doctor`: check which features work on this host, and explain why the others do not."""

from __future__ import annotations

import importlib.util
import os
import resource
import shutil
import tempfile
from pathlib import Path

import msgspec
from rich.console import Console
from rich.text import Text

from rayrdma.installed import versions
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.transports.shared_space import space_in

_TRIAL_REGISTRATION_BYTES = 1 << 20
"""The size of a trial RDMA memory registration, in bytes.

It exceeds the default limit on locked memory, so the check fails if that limit has not been raised.
"""


class Finding(msgspec.Struct, frozen=True):
    """The result of one check: what was checked, whether it works, and the details or the cause of the failure."""

    what: str
    works: bool
    why: str


def examine() -> list[Finding]:
    """Run all environment checks and return their results. The checks leave no files or processes behind."""
    return [_python(), _ray(), _shm(), _ray_channel(), _verbs(), _actors(), _free_space(), _files()]


def _python() -> Finding:
    found = versions()
    return Finding("versions", True, ", ".join(f"{name} {version}" for name, version in found.items()))


def _ray() -> Finding:
    address = os.environ.get("RAY_ADDRESS")
    if importlib.util.find_spec("ray") is None:
        return Finding("ray", False, "not installed: pip install 'ray[default]'")
    if not address:
        return Finding("ray", True, "RAY_ADDRESS is not set: a run starts its own Ray")
    from rayrdma.actors.ray_support.cluster import check_listening

    try:
        check_listening(address)
    except OSError as error:
        return Finding("ray", False, f"RAY_ADDRESS names {address}, which is not reachable: {error}")
    return Finding("ray", True, f"RAY_ADDRESS names {address}, which runs will connect to")


def _shm() -> Finding:
    if not Path("/dev/shm").is_dir():
        return Finding("transport shm", False, "/dev/shm does not exist; use --transport ray-channel")
    directory = tempfile.mkdtemp(prefix="rayrdma-", dir="/dev/shm")
    try:
        from rayrdma.model.permissions import everyone
        from rayrdma.model.regions import Region
        from rayrdma.transports.shm import Segment

        with Segment.create(f"{directory}/try", 1, [Region("try", 1, everyone(1))]):
            pass
    except (RayrdmaError, OSError) as error:
        return Finding("transport shm", False, str(error))
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    return Finding("transport shm", True, "a segment was created, mapped and removed")


def _ray_channel() -> Finding:
    try:
        from rayrdma.transports.ray_channel import CHANNEL
    except ImportError as error:
        return Finding("transport ray-channel", False, f"this Ray version has no compatible channel API: {error}")
    return Finding("transport ray-channel", True, f"{CHANNEL}: channels within a node, tcp between nodes")


def _verbs() -> Finding:
    from rayrdma.transports.verbs.here import open_device

    try:
        device = open_device()
        from rayrdma.transports.verbs.agent import Revocation
        from rayrdma.transports.verbs.device import MAY_READ, DeviceMemory, Registration

        try:
            Registration(device.domain(), DeviceMemory(_TRIAL_REGISTRATION_BYTES), MAY_READ)
        finally:
            device.close()
    except EnvironmentProblem as error:
        return Finding("transport verbs", False, str(error))
    return Finding("transport verbs", True, f"{device}; write permission is revoked by {Revocation.REGISTRATION.value}")


def _actors() -> Finding:
    from rayrdma.transports.verbs.here import check_usable_for_actors

    try:
        why = f'tcp, or verbs on {check_usable_for_actors()} for an actor with transport="verbs"'
    except EnvironmentProblem as error:
        why = f"tcp, because this node cannot use RDMA: {error}"
    return Finding("actors between nodes", True, why)


def _free_space() -> Finding:
    directory = "/dev/shm" if Path("/dev/shm").is_dir() else tempfile.gettempdir()
    free, capacity = (size / 2**20 for size in space_in(directory))
    return Finding("room", free > 256, f"{free:.0f} MiB of {capacity:.0f} MiB free in {directory}")


def _files() -> Finding:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return Finding("open files", soft >= 1024, f"{soft} allowed (at most {hard})")


def show_findings(console: Console, findings: list[Finding]) -> None:
    """Print one line per check, with a pass or fail mark."""
    for finding in findings:
        mark = ("✓", "green") if finding.works else ("✗", "red")
        console.print(Text.assemble(mark, " ", (f"{finding.what:<22}", "bold"), finding.why), soft_wrap=True)
