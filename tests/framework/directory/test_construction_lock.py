"""One lock covers a creation from its lookup to its end, and the name is unique even if the constructor outlasts it."""

import pickle
from functools import partial

import pytest

import rayrdma
from rayrdma.framework.caller.refs.pooled_ref import PoolRef
from rayrdma.framework.core.pools.pool_machine import CREATE_MEMBER, FIND_MEMBER
from rayrdma.framework.directory.name_lock import LEASE_S, ConstructionLock, NameLock, NameLockLost
from rayrdma.testing.world.ray_control_store import Worker
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally

POOLED_OR_NOT = pytest.mark.parametrize("pool", [None, "pool"], ids=["stand-alone", "pooled"])


@rayrdma.replicated
class Runs:
    def __init__(self, action):
        action()


def create_tally():
    return Tally.options(name="shop", pool="another").remote().add()


def stop_renewals(world):
    world.linker.patch(ConstructionLock, "_renew", lambda lock: lock._renewer.cancel())


def test_a_named_member_takes_one_lock_and_one_lookup(world):
    Tally.options(name="first", pool="pool").remote()
    trips, request, call = [], Worker.request, PoolRef.call

    def record(trip):
        if world.kernel.current is world.kernel.main:
            trips.append(trip)

    world.linker.patch(Worker, "request", lambda worker: record("head") or request(worker))
    world.linker.patch(PoolRef, "call", lambda *args, **kwargs: record(args[1]) or call(*args, **kwargs))
    Tally.options(name="second", pool="pool").remote()
    # The head is asked for the job's storage path, the lock, the running actors, and whether the name was lost.
    # Finally it records the name, and releases the lock.
    assert trips == ["head", "head", "head", FIND_MEMBER, "head", "head", "head", CREATE_MEMBER, "head", "head"]


@POOLED_OR_NOT
def test_a_name_that_is_taken_after_the_lock_has_expired_is_not_taken_again(world, pool):
    stop_renewals(world)
    with pytest.raises(ValueError, match="'shop' already"):
        Runs.options(name="shop", pool=pool).remote(lambda: in_client(world, create_tally).result(10 * LEASE_S))
    assert rayrdma.get_actor("shop").add() == 2


@POOLED_OR_NOT
def test_a_creator_whose_lock_was_taken_over_acquires_it_again(world, pool):
    def take_over():
        with NameLock("shop"):
            pass

    stop_renewals(world)
    assert Runs.options(name="shop", pool=pool).remote(take_over) == rayrdma.get_actor("shop")


def test_an_actor_that_is_restored_during_the_constructor_keeps_its_name(world):
    Tally.options(name="shop", storage_path=world.disk.path).remote().add()
    restart_cluster(world)
    with pytest.raises(ValueError, match="'shop' already"):
        Runs.options(name="shop", pool="pool").remote(partial(rayrdma.get_actor, "shop", storage_path=world.disk.path))


@pytest.mark.parametrize("kind", [rayrdma.Counter, rayrdma.Group])
def test_a_constructor_does_not_wait_for_its_own_name(world, kind):
    with pytest.raises(rayrdma.UsageError, match="or another name"):
        Runs.options(name="shop").remote(partial(kind, "shop"))


def test_the_copy_for_a_ray_client_s_task_relies_on_no_clock(world):
    with ConstructionLock("shop") as lock:
        lock.record_free()
        copy = pickle.loads(pickle.dumps(lock))
        assert (lock.was_just_free(), copy.was_just_free()) == (True, False)
        copy.check()
    with pytest.raises(NameLockLost):
        copy.check()
