"""The commands that manage replicated actors on a running Ray cluster: ``status`` and ``resume``.

A *pool* hosts many small actors on one shared log and one set of replicas.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console

from rayrdma.cli.codes import BLOCKED
from rayrdma.cli.options import AsJson
from rayrdma.cli.output import print_command_result
from rayrdma.cli.runtime_env import RuntimeEnvFile, RuntimeEnvJson, WorkingDir, read_runtime_env
from rayrdma.cli.storage import STORAGE_PATH_ENV
from rayrdma.framework.core.inspection.display import printable
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.terminal import show_facts

if TYPE_CHECKING:
    from rayrdma.framework.spec.status import ReplicaStatus, Status

POLL_INTERVAL_S = 0.5
"""Seconds between polls while ``status --wait`` or ``resume --machines`` is waiting."""
RayAddressOption = Annotated[
    str | None,
    typer.Option(envvar="RAY_ADDRESS", help="Address of the Ray cluster.", show_default="your cluster on this host"),
]


class WaitCondition(StrEnum):
    """The conditions that ``status --wait`` accepts."""

    HEALTHY = "healthy"


def status(
    name: Annotated[
        str | None, typer.Argument(help="Name of an actor or a group. If omitted, show all actors.")
    ] = None,
    as_json: AsJson = False,
    address: RayAddressOption = None,
    wait: Annotated[
        WaitCondition | None,
        typer.Option(
            metavar="healthy",
            help="Wait until actors exist and each has a leader, all its nodes, replicas and log copies, "
            "and a working storage if it is stored.",
        ),
    ] = None,
    timeout: Annotated[float, typer.Option(min=0, help="Seconds until --wait gives up and exits with code 2.")] = 300.0,
) -> int:
    """Show the replicated actors on a Ray cluster: their leaders, replica lag and fault tolerance."""
    from rayrdma.framework.api.cluster_status import collect_statuses
    from rayrdma.system.ray_support.cluster import AUTO_ADDRESS, ray_session  # imported late: imports Ray

    with ray_session(address or AUTO_ADDRESS):
        deadline, found = time.monotonic() + timeout, collect_statuses(name)
        while (pending := wait is not None and not _are_healthy(found)) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
            found = collect_statuses(name)
        print_command_result(found, as_json, partial(_print_statuses, name is not None))
    return BLOCKED if pending else 0


def _are_healthy(found: list[Status]) -> bool:
    """Return whether there is at least one actor and all actors are healthy.

    An empty cluster is not healthy: a rolling restart that waits for this condition must stop if every actor is lost.
    """
    return bool(found) and all(each.whole for each in found)


def resume(
    path: Annotated[
        str, typer.Argument(envvar=STORAGE_PATH_ENV, help="The storage path: a directory or a bucket URI.")
    ],
    address: RayAddressOption = None,
    machines: Annotated[
        int,
        typer.Option(
            min=1,
            help="First wait, without a timeout, until the cluster has this many nodes. "
            "An actor that starts on a single node has to move later.",
        ),
    ] = 1,
    take_over: Annotated[
        bool,
        typer.Option(
            "--take-over", help="Take the actors over even if another Ray cluster, such as an older version, runs them."
        ),
    ] = False,
    working_dir: WorkingDir = None,
    runtime_env: RuntimeEnvFile = None,
    runtime_env_json: RuntimeEnvJson = None,
) -> int:
    """Start every stored actor, and its timers, on a Ray cluster without waiting for its first call."""
    from rayrdma.framework.directory import recovery
    from rayrdma.framework.storage.paths import display_path, list_actor_paths, normalize_storage_path
    from rayrdma.system.ray_support.cluster import AUTO_ADDRESS, ray_session  # imported late: imports Ray
    from rayrdma.system.ray_support.nodes import addresses
    from rayrdma.system.ray_support.variables import with_variables

    environment = read_runtime_env(runtime_env, runtime_env_json, working_dir)
    path = normalize_storage_path(path)
    # This process reads the storage too, so it needs the job's credentials. It connects without the job's variables,
    # because TMPDIR or HOME would change which cluster and token it finds.
    with with_variables(variables := environment.get("env_vars")):
        if not list_actor_paths(path):
            print(f"no actor is stored in {display_path(path)}")
            return 0
    failed = 0
    with ray_session(address or AUTO_ADDRESS, runtime_env=environment):
        if (node_count := len(addresses())) < machines:
            print(f"the Ray cluster has {node_count} of {machines} nodes; waiting for the rest", flush=True)
        while len(addresses()) < machines:
            time.sleep(POLL_INTERVAL_S)
        with with_variables(variables):
            for running, line in recovery.restore_all(path, take_over):
                print(line, flush=True)
                failed += not running
    return EnvironmentProblem.exit_code if failed else 0


def _print_statuses(named: bool, console: Console, found: list[Status]) -> None:
    if not found:
        console.print(
            "no replicated actors found; pass --address for another cluster, or start stored ones with rayrdma resume"
        )
    for status in found:
        if not status.pool or (named and status is found[0]):
            facts = [
                *_pooled_actor_rows([member for member in found if member.pool == status.name]),
                *_status_rows(status),
            ]
            name = status.name if printable(status.name) == status.name else repr(status.name)
            facts = [(label, printable(text)) for label, text in facts]
            width = max(len(label) for label, _ in facts) + 2
            show_facts(console, name, (printable(status.kind), ""), facts, width=width)


def _pooled_actor_rows(members: list[Status]) -> Iterator[tuple[str, str]]:
    """Yield one (label, text) row of ``status`` for each class of actors in a pool."""
    from rayrdma.framework.persistence.pool_replay import format_name_list

    by_class: dict[str, list[str]] = {}
    for member in members:
        by_class.setdefault(member.kind, []).append(member.name)
    for class_name, names in sorted(by_class.items()):
        yield "actors", f"{len(names):,} of class {class_name}: {format_name_list(names)}"


def _status_rows(status: Status) -> Iterator[tuple[str, str]]:
    """Yield the (label, text) rows that ``status`` prints for one actor or pool."""
    from rayrdma.framework.spec.diagnosis import diagnose, has_current_figures, replica_label

    if status.pool:
        yield "pool", f"{status.pool} (the log and replicas below are the pool's)"
    health, warnings = diagnose(status)
    yield "health", health
    yield from warnings
    is_known = has_current_figures(status)
    if status.moved:
        yield "moved", f"out of its pool: {status.moved}"
    for name, why in status.objects.moved.items() if status.objects else ():
        yield "moved", f"'{name}': {why}"
    slots = f"{status.applied:,}" if is_known or status.applied else "an unknown number of"
    yield "log", f"{slots} slots, {status.memories} log copies"
    if status.transport:
        yield "transport", f"{status.transport}: {status.transport_reason}"
    if not is_known:
        yield "state", "unknown, as are the calls and messages, because no leader has reported them"
    elif limits := [replica.limit for replica in status.replicas.values() if replica and replica.limit]:
        yield "state", f"{status.size:,} bytes (limit {min(limits):,})"
    if status.storage:
        yield "storage", f"{status.storage}, {status.unstored:,} calls not yet stored" if is_known else status.storage
    if status.version:
        yield "code", f"version {status.version}"
    for version, counts in status.tasks.older_code.items():
        running = ", ".join(f"{name} ({count:,})" for name, count in counts.items())
        yield "older", f"version {version} still runs {running}"
    if (tasks := status.tasks).calls or tasks.background or tasks.failed:
        calls, background = sum(tasks.calls.values()), sum(tasks.background.values())
        yield "tasks", f"{calls:,} suspended calls, {background:,} background tasks, {tasks.failed:,} failed"
        yield "", f"rayrdma calls {shlex.quote(status.name)} lists them"
    for wait, count in tasks.awaiting.items():
        yield "waiting", f"{wait} ({count:,})"
    if (messages := status.messages).due or messages.timers or messages.failed:
        yield "messages", f"{messages.due:,} in flight, {messages.timers:,} scheduled, {messages.failed:,} failed"
    for receiver, count, error in messages.receivers:
        if not error:  # otherwise it is among the warnings
            yield "waiting", f"{count:,} for '{receiver}'"
    for name, replica in status.replicas.items():
        if replica is not None and replica.process >= 0:  # the others are among the warnings
            yield replica_label(name), _describe_replica(status, replica)
    if status.joined:
        yield "joined", f"pid {', '.join(map(str, status.joined))}"
    for since, process in reversed(status.leaders):
        yield "leader", f"process {process} since {time.strftime('%F %T', time.localtime(since))}"
    machines = ", ".join(status.machines)
    if len(status.machines) > 1 and status.may_lose >= 0:
        yield "tolerates", f"{status.may_lose or 'no'} node failure{'s' * (status.may_lose > 1)} now"
    fatal = f"{max(1, status.may_lose + 1)}{' more' * bool(status.silent)}"
    lost = (
        f"node {machines} fails" if len(status.machines) == 1 else f"the cluster loses {fatal} of the nodes {machines}"
    )
    if status.may_lose >= 0:
        yield "lost if", f"{lost} (recoverable from storage)" if status.storage else lost


def _describe_replica(status: Status, replica: ReplicaStatus) -> str:
    lag = status.applied - replica.applied
    role = "leader" if replica.leads else f"{lag:,} {'slot' if lag == 1 else 'slots'} behind"
    return f"process {replica.process}, pid {replica.pid}, {role}, {replica.ring:.0%} of the ring in use"
