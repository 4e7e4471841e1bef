"""Replicated objects of a Ray that runs."""

from __future__ import annotations

import time
from collections.abc import Iterator
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.results.terminal import show_facts

from .codes import BLOCKED
from .options import AsJson
from .storage import VARIABLE
from .working import put

if TYPE_CHECKING:
    from rayrdma.actors.objects.replica.status import ReplicaStatus, Status

TICK = 0.5
"""Seconds between two looks of --wait."""
RunningRay = Annotated[str | None, typer.Option(envvar="RAY_ADDRESS", help="Of a Ray; without it, your own here.")]


class Awaited(StrEnum):
    """What --wait waits for."""

    HEALTHY = "healthy"
    WHOLE = "whole"  # the former name of HEALTHY


def status(
    name: Annotated[str | None, typer.Argument(help="Of an object or a group; without it, all are shown.")] = None,
    as_json: AsJson = False,
    address: RunningRay = None,
    wait: Annotated[
        Awaited | None,
        typer.Option(
            metavar="healthy",
            help="Wait until actors exist and each has a leader, all its nodes and all its replicas.",
        ),
    ] = None,
    timeout: Annotated[float, typer.Option(min=0, help="Seconds after which --wait ends with exit code 2.")] = 300.0,
) -> int:
    """Show the replicated objects of a Ray: who leads, how far each replica is, how many machines may be lost."""
    from rayrdma.actors.objects.api.cluster_status import overview
    from rayrdma.actors.ray_support.cluster import RUNNING, ray_session  # it imports Ray

    with ray_session(address or RUNNING):
        until, found = time.monotonic() + timeout, overview(name)
        while (waits := wait is not None and not _are_healthy(found)) and time.monotonic() < until:
            time.sleep(TICK)
            found = overview(name)
        put(found, as_json, partial(_show, name is not None))
    return BLOCKED if waits else 0


def _are_healthy(found: list[Status]) -> bool:
    """A restart that has lost all objects must not go on, so there has to be one."""
    return bool(found) and all(each.whole for each in found)


def resume(
    path: Annotated[str, typer.Argument(envvar=VARIABLE, help="The storage path: a folder or a bucket.")],
    address: RunningRay = None,
    machines: Annotated[
        int,
        typer.Option(min=1, help="Wait until Ray has so many, however long: an object that begins on one stays there."),
    ] = 1,
    take_over: Annotated[
        bool, typer.Option("--take-over", help="Also from a Ray that still has them, as one of an older version.")
    ] = False,
) -> int:
    """Have a Ray run all objects that are stored, with their timers, without waiting for somebody to call them."""
    from rayrdma.actors.objects.directory import recovery
    from rayrdma.actors.ray_support.cluster import RUNNING, ray_session  # it imports Ray
    from rayrdma.actors.ray_support.nodes import addresses
    from rayrdma.storage.paths import absolute, places_in, without_keys

    if not places_in(path := absolute(path)):
        print(f"no object is stored in {without_keys(path)}")
        return 0
    failed = 0
    with ray_session(address or RUNNING):
        if (there := len(addresses())) < machines:
            print(f"Ray has {there} of {machines} machines; waiting for the others", flush=True)
        while len(addresses()) < machines:
            time.sleep(TICK)
        for runs, line in recovery.resume(path, take_over):
            print(line, flush=True)
            failed += not runs
    return EnvironmentProblem.exit_code if failed else 0


def _show(named: bool, console: Console, found: list[Status]) -> None:
    if not found:
        console.print(
            "no replicated object is here; name another Ray by --address, or bring back stored ones by resume"
        )
    for status in found:
        if not status.pool or (named and status is found[0]):
            facts = [*_members([member for member in found if member.pool == status.name]), *_facts(status)]
            name = status.name if status.name.isprintable() else repr(status.name)
            show_facts(console, name, (status.kind, ""), facts, width=max(len(fact) for fact, _ in facts) + 2)


def _members(members: list[Status]) -> Iterator[tuple[str, str]]:
    """The objects of a pool, kind by kind."""
    from rayrdma.actors.objects.persistence.pool_replay import listed

    kinds: dict[str, list[str]] = {}
    for member in members:
        kinds.setdefault(member.kind, []).append(member.name)
    for kind, names in sorted(kinds.items()):
        yield "objects", f"{len(names):,} of {kind}: {listed(names)}"


def _facts(status: Status) -> Iterator[tuple[str, str]]:
    if status.pool:
        yield "pool", f"{status.pool}, whose log and processes these are"
    if status.moved:
        yield "moved", f"out of its pool: {status.moved}"
    for name, why in status.objects.moved.items() if status.objects else ():
        yield "moved", f"{name!r}: {why}"
    silent = f", {status.silent} of them silent" if status.silent else ""
    yield "log", f"{status.applied:,} slots on {status.memories} memories{silent}"
    if limits := [replica.limit for replica in status.replicas.values() if replica and replica.limit]:
        yield "state", f"{status.size:,} bytes, and {min(limits):,} at most"
    if status.storage:
        yield "storage", f"{status.storage}, {status.unstored:,} calls not there yet"
    if (mail := status.messages).due or mail.timers or mail.failed:
        yield "messages", f"{mail.due:,} on their way, {mail.timers:,} for later, {mail.failed:,} failed"
    for receiver, count, trouble in mail.receivers:
        yield "waiting", f"{count:,} for {receiver!r}{trouble and '; '}{trouble}"
    for failure in mail.failures:
        yield "failed", failure
    for job in status.failures:
        member = f" of {job.member!r}" if job.member and not status.pool else ""
        yield "failing", f"{job.job}{member} (pid {job.pid}): {job.cause}"
    if 2 * status.silent >= status.memories:
        why = "it takes more than half of its memories; if their machines are gone for good, so is its state"
        yield "stalled", f"{why}: stop() it, and make it anew"
    for name, replica in status.replicas.items():
        yield name.rpartition("/")[2], _tell(status, replica)
    if status.joined:
        yield "joined", f"pid {', '.join(map(str, status.joined))}"
    for since, process in reversed(status.leaders):
        yield "leader", f"process {process} since {time.strftime('%F %T', time.localtime(since))}"
    machines = ", ".join(status.machines)
    if len(status.machines) > 1 and status.may_lose >= 0:
        yield "may lose", f"{status.may_lose or 'no'} machine{'s' * (status.may_lose > 1)} now"
    if status.lacks:
        yield "lacks", status.lacks
    fatal = f"{max(1, status.may_lose + 1)}{' more' * bool(status.silent)}"
    lost = f"the machine {machines}" if len(status.machines) == 1 else f"{fatal} of the machines {machines}"
    if status.may_lose >= 0:
        yield "lost with", f"{lost}, until it is restored from its storage" if status.storage else lost


def _tell(status: Status, replica: ReplicaStatus | None) -> str:
    if replica is None:
        return "does not answer: it is being started, or its machine is away"
    if replica.process < 0:
        return f"takes no part: {replica.trouble}"
    behind = "leads" if replica.leads else f"{status.applied - replica.applied:,} slots behind"
    trouble = f"; {replica.trouble}" if replica.trouble else ""
    return f"process {replica.process}, pid {replica.pid}, {behind}, {replica.ring:.0%} of the ring in use{trouble}"
