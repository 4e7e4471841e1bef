"""One process at a time looks a name up and takes it, however long that takes."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from typing import Any
from unittest.mock import Mock

import pytest

import rayrdma
from rayrdma.framework.directory import create as pooling
from rayrdma.framework.directory import name_lock
from rayrdma.framework.directory.name_lock import NameLock, NameLockLost
from rayrdma.testing.world.world import World
from tests.framework.shop import Shop
from tests.leftovers import wait_for

Store = dict[bytes, bytes]


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Store:
    """Replace Ray's key-value store by a dict."""
    store, lock = Store(), threading.Lock()

    def put(key: bytes, value: bytes, overwrite: bool = True, namespace: str = "") -> bool:
        with lock:
            if overwrite or key not in store:
                existed, store[key] = key in store, value
                return existed
            return True

    monkeypatch.setattr(name_lock, "_internal_kv_put", put)
    monkeypatch.setattr(name_lock, "_internal_kv_get", lambda key, namespace: store.get(key))
    monkeypatch.setattr(name_lock, "_internal_kv_del", lambda key, namespace: store.pop(key, None))
    monkeypatch.setattr(name_lock, "head", Mock())
    monkeypatch.setattr(name_lock, "LEASE_S", 1.0)
    return store


def paused_holder() -> NameLock:
    """Return a lock that is held and never renewed."""
    lock = NameLock("shop")
    lock._acquire()
    return lock


@pytest.mark.slow
def test_a_holder_keeps_the_lock_for_longer_than_its_lease(store: Store) -> None:
    waiter = NameLock("shop")
    with ThreadPoolExecutor(1) as threads:
        with NameLock("shop") as holder:
            acquired = threads.submit(waiter.__enter__)
            renewals = name_lock._renewal_key(holder._token)
            wait_for(lambda: int(store.get(renewals, 0)) > 2 * name_lock.RENEWALS_PER_LEASE, "two leases to pass")
            assert not acquired.done()
            holder.check()
        acquired.result().__exit__()
    wait_for(lambda: not store, "all keys to be deleted")


@pytest.mark.slow
def test_a_paused_holder_learns_of_its_successor_and_does_not_release_it(store: Store) -> None:
    paused = paused_holder()
    with NameLock("shop") as successor:
        with pytest.raises(NameLockLost):
            paused.check()
        paused.__exit__()
        assert store[successor._key] == successor._token


def test_only_one_waiter_replaces_a_dead_holder(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    dead, first, second = paused_holder(), NameLock("shop"), NameLock("shop")
    get, raced = name_lock._get, []

    def get_then_race(key: bytes) -> bytes | None:
        value = get(key)
        monkeypatch.setattr(name_lock, "_get", get)
        raced.append(second._take_over(dead._token, 0))
        return value

    monkeypatch.setattr(name_lock, "_get", get_then_race)
    assert (first._take_over(dead._token, 0), raced) == (True, [False])
    assert not second._take_over(dead._token, 1)


@pytest.mark.slow
def test_a_waiter_that_dies_while_it_takes_over_blocks_nobody(store: Store) -> None:
    store[b"name takeover 0 " + paused_holder()._token] = b""
    with NameLock("shop") as lock:
        assert store[lock._key] == lock._token


def test_a_creator_that_loses_the_lock_while_its_pool_opens_creates_no_second_actor(
    clean_world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def create(pool_name: str | None) -> Any:
        return rayrdma.replicated(pool=pool_name)(Shop).options(name="shop", get_if_exists=True).remote()

    open_pool, rivals = pooling.open_pool, []

    def open_slowly(*args: Any) -> Any:
        pool = open_pool(*args)
        rivals.append(Context().run(create, None))
        return pool

    monkeypatch.setattr(name_lock, "LEASE_S", 0.2)
    monkeypatch.setattr(NameLock, "_renew", Mock(return_value=None))
    monkeypatch.setattr(pooling, "open_pool", open_slowly)
    shop = create("mall")
    try:
        assert (rivals[0].sell(1), shop.sell(1)) == (1, 2)
    finally:
        shop.stop()
        rivals[0].stop()
