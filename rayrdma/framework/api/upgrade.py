"""Implements `Handle.upgrade`: upgrades of an actor's class, and rolling restarts onto a new rayrdma version.

Before a class upgrade enters the log, it gets a dry run on a copy of the state, in a subprocess. There the new code can
safely hang, crash, or fail to import a package that its node lacks. Every gateway (a Ray actor that hosts a replica)
does the dry run, and all of them must produce the same new state.
"""

from __future__ import annotations

import contextlib
import copy
import logging
import time
from collections.abc import Iterable, Mapping
from functools import cache, partial
from typing import Any

import ray
from ray.exceptions import GetTimeoutError, RayError

from rayrdma.framework.caller.call_router import CallRouter
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.refs.pooled_ref import PooledRef, pool_of
from rayrdma.framework.caller.refs.ray_actors import gateways_of, hosts_leader
from rayrdma.framework.code.bundle import ClassCode, bundle_upgrade, check_not_rolled_back, read_code
from rayrdma.framework.code.class_inspection import check_supports_event_loop, methods_of
from rayrdma.framework.code.deadline_check import check_deadlines
from rayrdma.framework.code.migrations import Superseded, migrate_of
from rayrdma.framework.common.background_failures import describe
from rayrdma.framework.common.ray_tasks import get_result
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.coroutines.upgrade import CannotRunAgain, CarryOver, MidRound
from rayrdma.framework.core.pools.member_record import PooledClass
from rayrdma.framework.core.pools.pool_machine import MAX_POOL_MEMBERS
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.snapshot_format import split_snapshot
from rayrdma.framework.directory.name_lock import UpgradeLock
from rayrdma.framework.directory.recovery import router_for
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.framework.outside.task_variables import check_no_task_credentials
from rayrdma.framework.spec.limits import shape_for
from rayrdma.framework.spec.settings import Settings
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_flags
from rayrdma.model.regions import ENCODE
from rayrdma.system.steady_clock import monotonic
from rayrdma.version import VERSION

LIVENESS_INTERVAL_S = 1.0
"""How often a dry run checks that the gateway for which it waits still responds."""
RETRY_INTERVAL_S = 0.618
"""The pause before an interrupted dry run, or an upgrade that has found a task busy, is repeated.

A round number would meet a periodic task in the same phase each time.
"""

logger = logging.getLogger(__name__)


class _Interrupted(Exception):
    """A dry run has lost a process, which says nothing about the new code. The message is the reason."""


def upgrade_actor(
    router: CallRouter, cls: Any, timeout: float, let_finish: bool, restart: Iterable[str], interrupt: bool
) -> None:
    """Upgrade an actor, or the matching actors of a pool, to a new version of their class. Implements `Handle.upgrade`.

    Args:
        cls: the new version, decorated or not. None restarts the actor's processes with this version of rayrdma.
        timeout: the maximum seconds for the dry run, or for each restart.
        let_finish, restart: as in `CarryOver`.
        interrupt: the opposite of `CarryOver.between_rounds`.
    """
    require_flags(let_finish=let_finish, interrupt=interrupt)
    ref = (current := router.locate()).ref
    ref.require_gateways()
    if cls is None:
        return rolling_restart(gateways_of(ref.log.name), timeout)
    settings = None if isinstance(cls, type) else getattr(cls, "_settings", None)
    cls = cls if isinstance(cls, type) else getattr(cls, "_kind", cls)
    if not isinstance(cls, type):
        raise UsageError(f"upgrade() takes the new version of the class, not {cls!r}")
    methods = methods_of(cls)
    if all(name.startswith("_") and name != "__call__" for name in methods):
        raise UsageError(f"{cls.__name__} has no public method, so {ref.name!r} could no longer be called. Add one.")
    check_supports_event_loop(cls, ref.spec.is_pool or isinstance(ref, PooledRef), ref.spec.atomic)
    check_deadlines(cls)
    if ref.spec.storage is not None:
        check_no_task_credentials(cls)
    options = CarryOver("", let_finish, _task_labels(restart), between_rounds=not interrupt)
    upgrade = partial(_upgrade_under_lock, cls, methods, options, timeout)
    if not ref.spec.is_pool:
        _check_same_options(cls, settings, ref)
        _report_migration(cls, [ref.name] if upgrade(current) else [])
        router.refresh_version()
        return None
    label = f"{cls.__module__}.{cls.__qualname__}"
    members = [member for member in pool_of(ref).members(MAX_POOL_MEMBERS) if member.facts.kind == label]
    if not members:
        raise UsageError(f"pool {ref.name!r} has no actor of class {label}. Its status().objects lists its classes.")
    for member in members:
        _check_same_options(cls, settings, member)
    # Without the pool's own lock, a later upgrade could overtake this one between two members.
    with UpgradeLock(ref.name, monotonic() + timeout) as lock:
        if migrate_of(cls) is not None:
            check_not_rolled_back(cls, _running_code(members))
        migrated: list[str] = []
        try:
            for member in members:
                lock.check()
                with contextlib.suppress(ActorStopped):
                    migrated += [member.name] if upgrade(router_for(member).locate()) else []
        finally:
            _report_migration(cls, migrated)


def _running_code(members: Iterable[PooledRef]) -> dict[str, ClassCode]:
    """Return the versions that some actors of a pool run, by their names."""
    running = {}
    read = cache(read_code)  # most of them share a version
    for member in members:
        with contextlib.suppress(ActorStopped):
            running[member.name] = read(router_for(member).read_version())
    return running


def _report_migration(cls: type, names: list[str]) -> None:
    """Say that ``migrate`` has run. Only the operator can know that a class is older than the actor, and not newer."""
    if names:
        logger.warning(
            "%s.migrate has converted the state of %s; if this was a rollback, check that it needed that",
            *(cls.__name__, repr(names[0]) + (f" and {len(names) - 1} more" if names[1:] else "")),
        )


def _check_same_options(cls: type, settings: Settings | None, ref: ActorRef) -> None:
    """Raise UsageError if a class's decorator asks for an option that the actor lacks, and would silently not get."""
    if not isinstance(settings, Settings):
        return
    spec = ref.spec
    # An option that the decorator leaves unset may have come from `options`, if that takes it.
    differs = {
        "state_bytes": shape_for(settings.state_bytes).limit != shape_for(spec.shape.state_bytes).limit,
        "ttl": settings.ttl not in (0, spec.ttl),
    }
    if not isinstance(ref, PooledRef):  # its spec has the pool's values of the others
        differs["atomic"] = settings.atomic != spec.atomic
        differs["verify"] = settings.verify and not spec.verify
        differs["max_concurrency"] = settings.ray.concurrency not in ((), spec.ray.concurrency)
    for option in filter(differs.get, differs):
        raise UsageError(
            f"nothing was upgraded, because {cls.__name__} has another {option} than {ref.name!r}, which an upgrade "
            f"cannot change; pass {cls.__name__}.__wrapped__ to upgrade only the code, and to apply the option, run "
            "`rayrdma stop` on the stored actor and call .remote() again"
        )


def _task_labels(restart: Any) -> list[str]:
    labels = [*restart] if isinstance(restart, Iterable) and not isinstance(restart, str) else [restart]
    if not all(isinstance(label, str) for label in labels):
        raise UsageError(f"restart takes the names of tasks as status().tasks lists them, not {restart!r}")
    return labels


def _upgrade_under_lock(
    cls: type, methods: dict[str, bool], options: CarryOver, timeout: float, router: CallRouter
) -> bool:
    """Upgrade one actor, and return whether that has called ``migrate``."""
    # Overlapping upgrades could otherwise finish in reverse, or migrate its state twice.
    with UpgradeLock(router.ref.name, monotonic() + timeout) as lock:
        attempt = partial(_upgrade_with_retries, cls, methods, options, timeout, lock)
        return router.with_recovery(attempt, repeatable=True)


def _upgrade_with_retries(
    cls: type, methods: dict[str, bool], options: CarryOver, timeout: float, lock: UpgradeLock, router: CallRouter
) -> bool:
    """Upgrade an actor, and start again for up to ``timeout`` seconds while its processes restart or move."""
    deadline = monotonic() + timeout
    while True:
        try:
            return _upgrade_class(cls, methods, options, timeout, lock, router)
        except Superseded:
            if monotonic() >= deadline:
                raise
        except _Interrupted as reason:
            if monotonic() >= deadline:
                raise EnvironmentProblem(f"nothing was upgraded, because {reason}; try again") from reason.__cause__
        time.sleep(RETRY_INTERVAL_S)


def _upgrade_class(
    cls: type, methods: dict[str, bool], options: CarryOver, timeout: float, lock: UpgradeLock, router: CallRouter
) -> bool:
    """Make one attempt to upgrade an actor. It is safe to repeat, because it first compares the versions."""
    running = router.read_version()
    # Fix the location, now that the read has followed any move. The command's argument differs in a pool, and another
    # thread may switch the original router.
    ref = (router := copy.copy(router)).ref
    old_code = read_code(running) if running else ref.gateways.spec.code
    if (code := bundle_upgrade(cls, methods, old_code)) is None:
        return False
    version = ENCODE(code)
    # For a pooled actor, the pool's leader does the dry run itself, on a separate copy of the actor's state.
    if isinstance(ref, PooledRef):
        version = ENCODE(PooledClass(version, code.version, methods, returns=code.returns))
        lock.check()
        router.call_once(UPGRADE, (version,), {}, None, False)
        return code.migrates
    # The command names its form, so that a replay need not choose one. An atomic actor has no coroutines.
    if ref.spec.atomic or not options.let_finish:
        with contextlib.suppress(CannotRunAgain):
            _try_and_commit(router, running, version, {}, timeout, lock)
            return code.migrates
    _try_and_commit(router, running, version, options._replace(replaces=old_code.version)._asdict(), timeout, lock)
    return code.migrates


def _try_and_commit(
    router: CallRouter, running: bytes, version: bytes, options: dict[str, Any], timeout: float, lock: UpgradeLock
) -> None:
    """Dry-run a stand-alone actor's `UPGRADE` command with these keyword arguments, and then send it."""
    gateways = gateways_of(router.ref.name)
    snapshots = (_dry_run_step(name, each, each.snapshot.remote(), timeout) for name, each in gateways.items())
    # A replica that lags behind the previous upgrade would blame this one for that upgrade's edits.
    state = next((each for each in snapshots if each and split_snapshot(each)[0] == running), None)
    if state is None:
        # A replica that has diverged has no snapshot either. If that is permanent, any call raises the remedy.
        with contextlib.suppress(GetTimeoutError):
            router.call_once("__ray_ready__", (), {}, timeout, False)
        raise _Interrupted("no replica is running at the moment")
    # Only the leader's own check needs the right moment, and it is much cheaper to repeat.
    at_any_moment = options and options | {"between_rounds": False}
    dry_run_on_gateways(gateways, state, pack((version,), at_any_moment), timeout)
    deadline = monotonic() + timeout
    while True:
        lock.check()
        try:
            router.call_once(UPGRADE, (version,), options, None, False)
            return
        except MidRound:
            if monotonic() >= deadline:
                raise
        time.sleep(RETRY_INTERVAL_S)


def _dry_run_step(name: str, gateway: Any, call: ray.ObjectRef, timeout: float) -> Any:
    """Return a gateway's response. Raise `_Interrupted` if it has failed, or EnvironmentProblem if it hangs."""
    try:
        # The call may rightly take longer, for a large state, so only a second request shows that the process hangs.
        while not ray.wait([call], timeout=LIVENESS_INTERVAL_S)[0]:
            get_result(gateway.versions.remote(), timeout)
        return get_result(call)
    except GetTimeoutError:
        raise EnvironmentProblem(
            f"nothing was upgraded, because {name!r} has not responded for {timeout:g} s; resume or kill that "
            "process, and try again"
        ) from None
    except (RayError, EnvironmentProblem, OSError) as error:
        raise _Interrupted(f"a process of the dry run failed ({describe(error)})") from error


def dry_run_on_gateways(gateways: Mapping[str, Any], state: bytes, arguments: bytes, timeout: float) -> None:
    """Dry-run an upgrade on every gateway, and raise an exception unless all of them produce the same state.

    If the new code raises an exception on every gateway, that exception is raised here.

    Args:
        gateways: the Ray actors that host the replicas, by name.
        state: a snapshot of the actor.
        arguments: the packed arguments of the `UPGRADE` command.
        timeout: the maximum seconds for the dry run.
    Raises:
        EnvironmentProblem: the dry run crashed or timed out on a gateway, or raised an exception on only some.
        UsageError: the gateways produced different states.
    """
    pending = {name: gateway.try_upgrade.remote(arguments, state, timeout) for name, gateway in gateways.items()}
    outcomes = {name: _dry_run_step(name, gateways[name], call, timeout) for name, call in pending.items()}
    # An outcome is the new state's digest (int), an encoded exception (bytes), or why there is neither (str).
    if all(isinstance(outcome, bytes) for outcome in outcomes.values()):
        unpack(next(iter(outcomes.values())))
    for name, outcome in outcomes.items():
        if not isinstance(outcome, int):
            reason = outcome if isinstance(outcome, str) else load(outcome).text
            raise EnvironmentProblem(f"nothing was upgraded, because the dry run failed on {name!r}: {reason}")
    if len(set(outcomes.values())) > 1:
        raise UsageError(
            "nothing was upgraded, because the replicas converted the state differently. Make __setstate__ or migrate "
            "depend only on the old state, and not on the order of a set. If they do, and status() has just found a "
            "nondeterministic method, try again."
        )


def rolling_restart(gateways: Mapping[str, Any], timeout: float) -> None:
    """Restart gateways one at a time, so that they run this process's version of rayrdma.

    The other gateways keep the actor available meanwhile. A gateway that already runs this version is skipped.

    Args:
        gateways: the Ray actors that host the replicas, by name.
        timeout: the maximum seconds for each restart.
    Raises:
        EnvironmentProblem: a gateway still runs another version, usually because its node lacks this one.
    """
    # The leader restarts last, so that there is only one failover.
    for name, gateway in sorted(gateways.items(), key=lambda item: hosts_leader(item[1], timeout)):
        old_pid, running, installed = ray.get(gateway.versions.remote(), timeout=timeout)
        if running != installed == VERSION:
            ray.wait([gateway.hand_over.remote()], timeout=timeout)
            ray.kill(gateway, no_restart=False)
            pid, deadline = old_pid, monotonic() + timeout
            while pid == old_pid and monotonic() < deadline:
                pid, running, _ = ray.get(gateway.versions.remote(), timeout=timeout)
        if running != VERSION:
            raise EnvironmentProblem(f"{name!r} still runs rayrdma {running}. Install {VERSION} on its node too.")
