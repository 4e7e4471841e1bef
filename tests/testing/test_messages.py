"""The errors of common mistakes in a simulation name their cause and the fix that applies."""

import operator
import pickle
import threading
import time

import pytest
import ray
from ray import get

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster

FIRST, SECOND = threading.Lock(), threading.RLock()
CONNECTIONS = threading.local()


@rayrdma.replicated
class Wallet:
    def balance(self):
        return 1


@rayrdma.replicated
class Guarded:
    def balance(self):
        with FIRST, CONNECTIONS.own:
            return 1


@pytest.mark.parametrize("options", [{}, {"pool": "shared"}])
def test_a_global_that_cannot_be_copied_is_named(options, simulated_cluster):
    with pytest.raises(
        rayrdma.UsageError, match=r"^Guarded.balance uses the global CONNECTIONS, .* module.CONNECTIONS$"
    ):
        Guarded.options(**options).remote()


def test_an_unsupported_ray_call_is_named(simulated_cluster):
    wallet = Wallet.remote()
    for call, message in [
        (ray.nodes, "^ray.nodes cannot"),
        (ray.init, "^ray.init cannot .*; pass ignore_reinit_error=True$"),
        (lambda: ray.get_actor("w"), "no plain actor .* use rayrdma.get_actor$"),
        (lambda: ray.kill(object()), "^ray.kill takes an actor of this simulated cluster"),
        (lambda: ray.util.placement_group([{"CPU": 1}]), "^Ray's placement_group cannot"),
        (lambda: get(wallet.balance.remote()), "^`from ray import get` .*; write ray.get$"),
    ]:
        with pytest.raises(rayrdma.UsageError, match=message):
            call()
    ray.init(ignore_reinit_error=True)
    assert ray.get(wallet.balance.remote()) == 1


def test_a_function_imported_between_simulations_does_not_report_an_ended_one():
    with SimulatedCluster():
        pass
    imported = ray.get
    with SimulatedCluster(), pytest.raises(rayrdma.UsageError, match="from ray import get"):
        imported(ray.put(1))


@pytest.mark.parametrize("options", [{}, {"pool": "shared"}])
def test_a_lost_actor_needs_a_name_only_if_it_has_none(options):
    with SimulatedCluster(storage=False) as cluster:
        unnamed, named = Wallet.options(**options).remote(), Wallet.options(name="w", **options).remote()
        cluster.restart()
        for wallet, advice in 2 * [(unnamed, "^[^;]*; create a new actor .*name"), (named, "; create it again")]:
            with pytest.raises(ray.exceptions.ActorDiedError, match=advice):
                wallet.balance()


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["threading", "rayrdma"])
def test_a_deadlock_names_each_lock_and_its_holder(kind, simulated_cluster):
    def take(one, other):
        with one:
            time.sleep(1)
            with other:
                pass

    a, b = (FIRST, SECOND) if kind == "threading" else (rayrdma.Lock("FIRST"), rayrdma.Lock("SECOND"))
    wait = r"<lambda> #{} in take \(test_messages.py:\d+\) waits [^;]*{}'?, held by <lambda> #{}[^;]*"
    with pytest.raises(Deadlock, match=f"^deadlock: {wait.format(1, 'SECOND', 2)}; {wait.format(2, 'FIRST', 1)}"):
        simulated_cluster.run(lambda: take(a, b), lambda: take(b, a))


def test_a_repr_outlives_the_simulation():
    with SimulatedCluster():
        wallets = Wallet.remote(), Wallet.options(pool="shared").remote()
        before, lock = repr(wallets), rayrdma.Lock("a")
    assert repr(wallets) == before
    with pytest.raises(rayrdma.UsageError, match="has ended"):
        wallets[0]._info  # noqa: B018  # a primitive would start a real cleanup thread with it
    assert repr(lock) == "<no response rayrdma.Lock object at 'a'>"
    for wallet in wallets:
        for use in *map(operator.methodcaller, ("stop", "status", "join")), pickle.dumps:
            with pytest.raises(rayrdma.UsageError, match="has ended"):
                use(wallet)


def test_a_wrong_argument_gets_the_call_that_was_meant(simulated_cluster):
    with pytest.raises(rayrdma.UsageError, match=r"write cluster.run\(\*callers\)$"):
        simulated_cluster.run([int, int])
    with pytest.raises(rayrdma.UsageError, match=r"pass rayrdma.get_actor\('w'\)$"):
        simulated_cluster.kill_leader("w")
