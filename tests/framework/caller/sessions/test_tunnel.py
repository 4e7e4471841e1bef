"""A caller behind a firewall has the guarantees of any other."""

import asyncio
import os
import signal
import time
from queue import SimpleQueue

import pytest
import ray
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.caller.sessions import tunnel_actor, tunnel_caller
from tests.firewall import put_behind_firewall
from tests.simulation.firewall import install_firewall
from tests.tally import Tally


def tunnels(world):
    return [process for name, process in world.ray.actor_processes().items() if name.startswith("tunnel-")]


@pytest.fixture
def tally(world):
    install_firewall(world, lambda process: process not in world.ray.actor_processes().values())
    handle = Tally.options(name="tally").remote()
    assert handle.get() == 0
    assert tunnels(world)
    return handle


@pytest.mark.slow
@pytest.mark.parametrize("hooks", ["0", "1"])
def test_calls_execute_once_and_in_order_although_the_tunnel_and_the_leader_die(world, tally, hooks):
    os.environ[SWITCH] = hooks
    calls = []
    for victim in *tunnels(world), world.kernel.processes[tally.status().leader.pid]:
        calls += [tally.add.remote() for _ in range(20)]
        while not ray.wait(calls[-18:], timeout=0.0001)[0]:
            pass
        calls += [tally.add.remote() for _ in range(10)]
        world.kernel.kill(victim)
    assert tally.add() == 61
    assert asyncio.run(tally.add.call_async()) == 62
    assert ray.get(calls) == [*range(1, 61)]


def test_a_tunnel_that_cannot_start_is_reported_once(world, tally, caplog):
    def fail_twice(tunnel):
        if errors:
            raise errors.pop()
        start(tunnel)

    start, errors = tunnel_actor.Tunnel.__init__, [ImportError("no zmq")] * 2
    world.linker.patch(tunnel_actor.Tunnel, "__init__", fail_twice)
    world.kernel.kill(*tunnels(world))
    assert tally.add() == 1
    assert caplog.text.count("a tunnel cannot start") == 1


@pytest.mark.slow
def test_a_tunnel_is_reported_if_it_keeps_crashing_but_not_if_it_works_in_between(world, tally, caplog):
    for _ in range(4):
        world.kernel.kill(*tunnels(world))
        tally.add()
    assert "a tunnel cannot start" not in caplog.text
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tunnel_actor.Tunnel, "__init__", lambda tunnel: os.kill(os.getpid(), signal.SIGKILL))
        world.kernel.call_later(15, patch.undo)
        world.kernel.kill(*tunnels(world))
        tally.add()
    assert caplog.text.count("a tunnel cannot start") == 1


def test_a_watch_outlives_the_tunnel(world, tally):
    heard = SimpleQueue()
    tally.get.on_change(heard.put)
    time.sleep(0.1)
    world.kernel.kill(*tunnels(world))
    tally.add()
    assert heard.get(timeout=30) == 1


@pytest.mark.slow
@pytest.mark.world(nodes=3)
def test_calls_survive_the_loss_of_the_leaders_node(world, tally):
    time.sleep(1)
    world.kernel.pause(world.kernel.processes[tally.status().leader.pid])  # that one shares the caller's node
    assert tally.add() == 1
    paused = world.ray.actor_processes()["tally"]
    leader = world.kernel.processes[tally.status().leader.pid]
    calls = [tally.add.remote() for _ in range(20)]
    world.lose_node(leader.node)
    world.kernel.resume(paused)
    assert ray.get(calls, timeout=20) == [*range(2, 22)]


@pytest.mark.sampled
@pytest.mark.parametrize("paused", ["tally", "tally/replica-0", "tally/replica-1"])
@pytest.mark.parametrize("has_firewall", [False, True])
def test_a_caller_on_another_node_avoids_a_paused_process_of_a_single_node_actor(world, paused, has_firewall):
    def call():
        handle = rayrdma.get_actor("tally")
        handle.add()
        world.kernel.pause(world.ray.actor_processes()[paused])
        results.put(handle.add.options(timeout=1.5)())

    Tally.options(name="tally").remote()
    time.sleep(1)
    install_firewall(world, lambda process: has_firewall and process.name == "caller")
    results = SimpleQueue()
    world.start_client(world.add_node(), "caller", call)
    assert results.get(timeout=5) == 2


def test_a_slow_call_executes_once_although_its_caller_reconnects(world):
    @rayrdma.replicated
    class Slow:
        total = 0

        def add(self, seconds):
            time.sleep(seconds)
            self.total += 1
            return self.total

    slow = Slow.remote()
    put_behind_firewall(slow)
    assert slow.add.options(timeout=4)(3) == 1
    assert ray.get(slow.add.remote(3), timeout=4) == 2


def test_a_stopped_actor_raises_and_its_tunnel_ends(world, tally):
    rayrdma.get_actor("tally").stop()
    with pytest.raises(ActorDiedError):
        tally.add()
    time.sleep(5)
    assert not tunnels(world)


@pytest.mark.slow
@pytest.mark.live
def test_a_real_tunnel_carries_every_kind_of_call(on_ray):
    tally = Tally.remote()
    put_behind_firewall(tally)
    assert tally.add() == 1
    calls = [tally.add.remote() for _ in range(500)]
    ray.kill(tunnel_caller.tunnels.on(ray.get_runtime_context().get_node_id()))
    assert asyncio.run(tally.add.call_async()) == 502
    assert ray.get(calls) == [*range(2, 502)]
    tally.stop()
