"""What works here, and why the rest does not: `rayrdma doctor`."""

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

from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.results.result import versions

_REGISTERED = 1 << 20
"""Bytes of a memory that is registered for a try: more than may be locked where nobody has raised the limit."""


class Finding(msgspec.Struct, frozen=True):
    """One thing that was looked at: whether it works, and what was seen or is missing."""

    what: str
    works: bool
    why: str


def examine() -> list[Finding]:
    """Try everything that a run may need; nothing stays behind."""
    return [_python(), _ray(), _shm(), _ray_channel(), _verbs(), _room(), _files()]


def _python() -> Finding:
    found = versions()
    return Finding("versions", True, ", ".join(f"{name} {version}" for name, version in found.items()))


def _ray() -> Finding:
    address = os.environ.get("RAY_ADDRESS")
    if importlib.util.find_spec("ray") is None:
        return Finding("ray", False, "not installed: pip install 'ray[default]'")
    if not address:
        return Finding("ray", True, "none announced: a run starts its own")
    from rayrdma.actors.ray_support.cluster import knock

    try:
        knock(address)
    except OSError as error:
        return Finding("ray", False, f"RAY_ADDRESS names {address}, where nobody answers: {error}")
    return Finding("ray", True, f"RAY_ADDRESS names {address}, which is joined")


def _shm() -> Finding:
    if not Path("/dev/shm").is_dir():
        return Finding("transport shm", False, "/dev/shm is not there; --transport ray-channel needs none of ours")
    folder = tempfile.mkdtemp(prefix="rayrdma-", dir="/dev/shm")
    try:
        from rayrdma.model.permissions import everyone
        from rayrdma.model.regions import Region
        from rayrdma.transports.shm import Segment

        with Segment.create(f"{folder}/try", 1, [Region("try", 1, everyone(1))]):
            pass
    except (RayrdmaError, OSError) as error:
        return Finding("transport shm", False, str(error))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return Finding("transport shm", True, "a segment was made, mapped and removed")


def _ray_channel() -> Finding:
    try:
        from rayrdma.transports.ray_channel import CHANNEL
    except ImportError as error:
        return Finding("transport ray-channel", False, f"this Ray has no channels as we know them: {error}")
    return Finding("transport ray-channel", True, f"{CHANNEL}: on one node by channels, between nodes by tcp")


def _verbs() -> Finding:
    from rayrdma.transports.verbs.here import open_device

    try:
        device = open_device()
        from rayrdma.transports.verbs.agent import Revocation
        from rayrdma.transports.verbs.device import MAY_READ, DeviceMemory, Registration

        try:
            Registration(device.domain(), DeviceMemory(_REGISTERED), MAY_READ)
        finally:
            device.close()
    except EnvironmentProblem as error:
        return Finding("transport verbs", False, str(error))
    return Finding(
        "transport verbs", True, f"{device}; permission to write is revoked by {Revocation.of(device).value}"
    )


def _room() -> Finding:
    place = "/dev/shm" if Path("/dev/shm").is_dir() else tempfile.gettempdir()
    room = shutil.disk_usage(place)
    return Finding("room", room.free > 256 * 2**20, f"{room.free >> 20} MiB of {room.total >> 20} MiB free in {place}")


def _files() -> Finding:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return Finding("open files", soft >= 1024, f"{soft} allowed (at most {hard})")


def show_findings(console: Console, findings: list[Finding]) -> None:
    """What works here, one line each."""
    for finding in findings:
        mark = ("✓", "green") if finding.works else ("✗", "red")
        console.print(Text.assemble(mark, " ", (f"{finding.what:<22}", "bold"), finding.why), soft_wrap=True)
