"""`rayrdma doctor`: check which features work on this host and its cluster, and explain why the others do not."""

from __future__ import annotations

import importlib.util
import os
import resource
import shutil
import tempfile
from itertools import combinations_with_replacement
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from rich.console import Console
from rich.text import Text

from rayrdma.installed import versions
from rayrdma.model.errors import EnvironmentProblem, RayrdmaError
from rayrdma.transports.shared_space import space_in

if TYPE_CHECKING:
    from rayrdma.actors.cluster_survey import PairChoice
    from rayrdma.actors.transport_choice import Rejection

_TRIAL_REGISTRATION_BYTES = 1 << 20
"""The size of a trial RDMA memory registration, in bytes.

It exceeds the default limit on locked memory, so the check fails if that limit has not been raised.
"""


class Finding(msgspec.Struct, frozen=True):
    """The result of one check: what was checked, whether it works, and the details or the cause of the failure."""

    what: str
    works: bool
    why: str


def examine(address: str | None = None) -> list[Finding]:
    """Check this host, and the cluster at ``address`` or RAY_ADDRESS. The checks leave no files or processes behind."""
    findings = [_python(), _shm(), _verbs(), _actors(), _free_space(), _files()]
    if importlib.util.find_spec("ray") is None:
        return [*findings, Finding("ray", False, "not installed: pip install 'ray[default]'")]
    if not Path("/dev/shm").is_dir():  # as on macOS, where the modules that test transports cannot be imported
        return [*findings, Finding("ray", False, "live runs need Linux and /dev/shm; run rayrdma doctor on a node")]
    address = address or os.environ.get("RAY_ADDRESS")
    return [*findings, *(_cluster(address) if address else _private_ray())]


def _python() -> Finding:
    found = versions()
    return Finding("versions", True, ", ".join(f"{name} {version}" for name, version in found.items()))


def _private_ray() -> list[Finding]:
    from rayrdma.actors.cluster_survey import survey_this_host  # imported late: imports Ray

    return [
        Finding("ray", True, "neither --address nor RAY_ADDRESS is set: a run starts its own Ray"),
        _pair("runs on this host", survey_this_host()),
    ]


def _cluster(address: str) -> list[Finding]:
    from rayrdma.actors.cluster_survey import survey_cluster

    try:
        nodes, pairs = survey_cluster(address)
    except RayrdmaError as error:
        return [Finding("ray", False, str(error))]
    listed = ", ".join(f"{name} ({ip})" for name, ip in nodes.items())
    findings = [Finding("ray", True, f"a run at {address} would use {listed}, with these transports")]
    for one, other in combinations_with_replacement(nodes, 2):
        there, back = pairs[one, other], pairs[other, one]
        if [each.transport for each in there] == [each.transport for each in back]:
            findings.append(_pair(f"{one} - {other}", there))
        else:
            findings += [_pair(f"{one} -> {other}", there), _pair(f"{other} -> {one}", back)]
    return findings


def _pair(what: str, choice: PairChoice) -> Finding:
    """Describe the transports of two nodes. They pass unless a faster one has failed."""
    # If TCP fails, it does so for both kinds of traffic, so each cause appears once.
    rejections: dict[str, Rejection] = {}
    for rejection in (*choice.memories.rejections, *choice.messages.rejections):
        rejections.setdefault(rejection.why, rejection)
    reasons = "".join(f"; not {each.transport} ({why})" for why, each in rejections.items())
    why = f"{choice.memories.transport}, messages by {choice.messages.transport}{reasons}"
    return Finding(what, not any(each.failed for each in rejections.values()), why)


def _shm() -> Finding:
    if not Path("/dev/shm").is_dir():
        return Finding("transport shm", False, "/dev/shm does not exist")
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
