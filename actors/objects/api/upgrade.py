"""An upgrade is tried on a copy of the object, in a process apart, before it enters the log.

There a class may loop, end its process, or lack something that is installed on other machines only. Each actor that
holds the object tries it, and all have to make the same state of the same one.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import Any

import ray

from rayrdma.actors.objects.code.bundle import read_code, upgraded_code
from rayrdma.actors.objects.code.class_inspection import methods_of
from rayrdma.actors.objects.directory.call_router import CallRouter
from rayrdma.actors.objects.directory.recovery import RECOVERABLE
from rayrdma.actors.objects.hosting.gateway import gateways_of
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.actors.objects.refs.actor_ref import ObjectInfo
from rayrdma.actors.objects.refs.pooled_ref import MemberInfo, pool_of
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.interface import UPGRADE
from rayrdma.replication.pools.member_record import PooledClass
from rayrdma.replication.pools.pool_machine import LIST, MOST, read_list
from rayrdma.replication.serde.calls import unpack
from rayrdma.replication.serde.values import load
from rayrdma.version import VERSION


def upgrade_actor(router: CallRouter, cls: Any, timeout: float) -> None:
    """Upgrade an actor, or the matching actors of a pool, to a new version of their class. Implements `Handle.upgrade`.

    Args:
        cls: the new version, decorated or not. None restarts the actor's processes with this version of rayrdma.
        timeout: the maximum seconds for the dry run, or for each restart.
    """
    if (current := router.locate()) is not router:
        upgrade_actor(current, cls, timeout)
        router.refresh_version()
        return None
    if isinstance(info := router.info, MemberInfo) and cls is None:
        return renew(gateways_of(info.pool.info.name), timeout)
    if not isinstance(info, MemberInfo):
        info.expect()
    if cls is None:
        return renew(gateways_of(info.name), timeout)
    cls = cls if isinstance(cls, type) else getattr(cls, "_kind", cls)
    if not isinstance(cls, type):
        raise UsageError(f"upgrade takes the new version of the class, not {cls!r}")
    if not (methods := methods_of(cls)):
        raise UsageError(f"{cls.__name__} has no public method, so nobody could call {router.info.name!r} any more")
    if info.spec.is_pool:
        return _upgrade_members(info, cls, timeout)
    running = router.refresh_version()
    old_code = read_code(running) if running else router.info.gateways.spec.code
    code = upgraded_code(cls, methods, old_code)
    if code is not None and isinstance(info, MemberInfo):  # the pool's leader does the dry run, on a shadow copy
        try:
            router.call_once(UPGRADE, (ENCODE(PooledClass(ENCODE(code), code.version, methods)),), {}, None, False)
        except RECOVERABLE as error:  # repeating is safe, because the versions are compared first
            return upgrade_actor(router.recover(info, error, repeatable=True), cls, timeout)
    elif code is not None:
        version, gateways = ENCODE(code), gateways_of(info.name)
        state = next(filter(None, (ray.get(gateway.snapshot.remote()) for gateway in gateways.values())))
        expect_upgrade(gateways, state, version, timeout)
        router.call(UPGRADE, (version,), {}, None, False)
    router.refresh_version()


def _upgrade_members(info: ObjectInfo, cls: type, timeout: float) -> None:
    """Upgrade, one at a time, each actor of a pool whose class has the same module and name as ``cls``."""
    pool, label = pool_of(info), f"{cls.__module__}.{cls.__qualname__}"
    members = [facts for facts in read_list(pool.ask(LIST, MOST)) if facts.kind == label]
    if not members:
        raise UsageError(f"{info.name!r} has no object of the class {label}; its status().objects says which it has")
    for facts in members:
        with contextlib.suppress(ObjectStopped):
            upgrade_actor(CallRouter(MemberInfo(facts, pool.packed)), cls, timeout)


def expect_upgrade(gateways: Mapping[str, Any], state: bytes, version: bytes, timeout: float) -> None:
    """Raise what an upgrade would raise.

    Args:
        gateways: the actors that have to be able to do it, by their names.
        state: a snapshot of the object.
        version: as `UPGRADE` takes it.
        timeout: the most seconds that it may take.
    Raises:
        EnvironmentProblem: some actor can not do it, or not in that time.
        UsageError: they do not make the same of the state.
    """
    asked = {name: gateway.try_upgrade.remote(version, state, timeout) for name, gateway in gateways.items()}
    told = dict(zip(asked, ray.get(list(asked.values())), strict=True))
    if all(isinstance(said, bytes) for said in told.values()):
        unpack(next(iter(told.values())))
    for name, said in told.items():
        if not isinstance(said, int):
            why = said if isinstance(said, str) else load(said).text
            raise EnvironmentProblem(f"nothing was upgraded, for {name!r} can not do it: {why}")
    if len(set(told.values())) > 1:
        raise UsageError(
            "nothing was upgraded, for replicas make different states of one: __setstate__ or migrate has to depend on "
            "the old state alone, and not on the order of a set"
        )


def renew(gateways: Mapping[str, Any], timeout: float) -> None:
    """Have all these actors run the version of this package that this process has, while others go on with the object.

    Args:
        timeout: the most seconds that each may take.
    Raises:
        EnvironmentProblem: one does not.
    """
    for name, gateway in reversed(list(gateways.items())):  # that which leads comes last
        before, runs, installed = ray.get(gateway.versions.remote(), timeout=timeout)
        if runs != installed == VERSION:
            ray.kill(gateway, no_restart=False)
            present, until = before, time.monotonic() + timeout
            while present == before and time.monotonic() < until:
                present, runs, _ = ray.get(gateway.versions.remote(), timeout=timeout)
        if runs != VERSION:
            raise EnvironmentProblem(f"{name!r} goes on with rayrdma {runs}; install {VERSION} on its machine, too")
