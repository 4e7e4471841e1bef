"""Lookups of names while a pool does not respond."""

from __future__ import annotations

import contextlib
import math
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.api.cluster_status import collect_statuses
from rayrdma.framework.caller.refs.pooled_ref import PooledRef
from rayrdma.framework.directory import pool_registry
from rayrdma.framework.persistence.pool_replay import POOL_NAME_PREFIX
from rayrdma.framework.replica.journaler import JOURNAL_JOB
from rayrdma.framework.spec.status import Failure
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.testing.world.world import World
from tests.framework.shop import Shop
from tests.leftovers import wait_for

FULL = "No space left on device"
MEMBER = PooledRef.__new__(PooledRef)


@dataclass
class FakePool:
    """A pool that needs ``delay_s`` for each lookup. Waiting advances the clock of its cluster."""

    cluster: FakeCluster
    result: PooledRef | bool
    delay_s: float
    failures: list[Failure]

    def find(self, name: str, short: str, timeout: float) -> tuple[PooledRef | None, bool]:
        self.cluster.now += min(timeout, self.delay_s)
        if timeout < self.delay_s:
            raise GetTimeoutError
        return (None, self.result) if isinstance(self.result, bool) else (self.result, False)


@dataclass
class FakeCluster:
    now: float = 0.0
    actors: dict[str, Any] = field(default_factory=dict)

    def add_pool(self, pool_name: str, result: PooledRef | bool, delay_s: float = 0.0, cause: str = "") -> None:
        self.actors[POOL_NAME_PREFIX + pool_name] = FakePool(
            self, result, delay_s, [Failure(JOURNAL_JOB, cause, 1)] if cause else []
        )

    def add_stand_alone(self, moved: str) -> None:
        self.actors["ledger"] = SimpleNamespace(spec=SimpleNamespace(moved=moved))

    def look_up(self) -> PooledRef | None:
        return pool_registry.find_member("ledger", "ledger", set(self.actors))


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    """Return a cluster in which the storage of the first pool is full."""
    cluster = FakeCluster()
    monkeypatch.setattr(pool_registry, "monotonic", lambda: cluster.now)
    monkeypatch.setattr(pool_registry, "gateways_of", lambda name: {name: cluster.actors[name]})
    monkeypatch.setattr(
        pool_registry, "collect_failures", lambda found: [each for pool in found for each in pool.failures]
    )
    monkeypatch.setattr(pool_registry, "cached_pool", cluster.actors.get)
    monkeypatch.setattr(pool_registry, "find_running_actor", cluster.actors.__getitem__)
    monkeypatch.setattr(pool_registry, "actor_names", lambda: set(cluster.actors))
    cluster.add_pool("full", False, math.inf, FULL)
    return cluster


def test_a_member_of_another_pool_is_found_in_the_first_round(fake: FakeCluster) -> None:
    fake.add_pool("healthy", MEMBER)
    assert fake.look_up() is MEMBER
    assert fake.now == pool_registry.FIRST_ROUND_TIMEOUT_S


@pytest.mark.parametrize("moved", ["", "it is slow"])
def test_a_stand_alone_actor_ends_the_lookup_after_the_first_round(fake: FakeCluster, moved: str) -> None:
    fake.add_pool("healthy", bool(moved))
    fake.add_stand_alone(moved)
    assert fake.look_up() is None
    assert fake.now == pool_registry.FIRST_ROUND_TIMEOUT_S


@pytest.mark.parametrize("moving", [False, True])
def test_a_name_that_the_failing_pool_may_have_raises(fake: FakeCluster, moving: bool) -> None:
    fake.add_pool("healthy", False)
    if moving:
        fake.add_stand_alone("it is slow")
    with pytest.raises(
        EnvironmentProblem, match=f"^cannot look up 'ledger', .*'{POOL_NAME_PREFIX}full'.*: {FULL}; try again"
    ):
        fake.look_up()
    assert pool_registry.SLOW_LOOKUP_S <= fake.now < 10


def test_a_busy_pool_is_awaited_with_one_warning(fake: FakeCluster, caplog: pytest.LogCaptureFixture) -> None:
    fake.add_pool("slow", MEMBER, delay_s=100)
    assert fake.look_up() is MEMBER
    assert caplog.messages == [
        f"looking up the name 'ledger' waits for the pool '{POOL_NAME_PREFIX}slow'; `rayrdma status` shows why"
    ]


@pytest.mark.slow
def test_a_full_disk_fails_only_the_lookups_that_depend_on_it(
    clean_world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool_registry, "SLOW_LOOKUP_S", 0.0)
    stored = rayrdma.replicated(storage_path=clean_world.disk.path, pool="full")(Shop)
    pooled, alone = rayrdma.replicated(pool="healthy")(Shop), rayrdma.replicated(Shop)
    with contextlib.ExitStack() as cleanup:
        shop = stored.options(name="stored").remote()
        cleanup.callback(shop.stop, delete=True)
        cleanup.callback(pooled.options(name="pooled").remote().stop, delete=True)
        cleanup.callback(alone.options(name="alone").remote().stop, delete=True)
        assert shop.sell(1) == 1
        cleanup.callback(setattr, clean_world.disk, "full", False)
        clean_world.disk.full = True

        def is_stuck() -> bool:
            with contextlib.suppress(GetTimeoutError):
                shop.sell.options(timeout=0.5)(1)
            status = shop.status()
            return status.unstored > 0 and any(
                each.job == JOURNAL_JOB and FULL in each.cause for each in status.failures
            )

        wait_for(is_stuck, "a call that cannot be stored")
        wait_for(lambda: (status := shop.status()).failures and not status.whole, "the actor to count as unhealthy")
        assert rayrdma.get_actor("alone").sell(1) == 1
        assert rayrdma.get_actor("pooled").sell(1) == 1
        assert pooled.options(name="pooled", get_if_exists=True).remote().sell(1) == 2
        wait_for(lambda: FULL in str(collect_statuses(None)), "the cause in the status of all actors")
        wait_for(lambda: FULL in str(collect_statuses("stored")), "the cause in the status of the member")
        for depends in (
            lambda: rayrdma.get_actor("stored"),
            lambda: rayrdma.get_actor("unknown"),
            stored.options(name="stored", get_if_exists=True).remote,
            pooled.options(name="stored").remote,
            alone.options(name="new").remote,
        ):
            with pytest.raises(
                EnvironmentProblem, match=rf"^cannot look up .*'{POOL_NAME_PREFIX}full\.\w+'.*{FULL}.*works$"
            ):
                depends()

        clean_world.disk.full = False
        sold = shop.sell(1)
        wait_for(lambda: shop.status().whole, "the actor to count as healthy")
        monkeypatch.undo()
        assert rayrdma.get_actor("stored").sell(1) == sold + 1
        with pytest.raises(ValueError, match="there is no replicated actor 'new'"):
            rayrdma.get_actor("new")
