"""What the other tests of the named subset lack: a large state, growth, storage, and a pool's option."""

import os
import signal

import pytest
import ray

import rayrdma
from rayrdma.system.ray_support.nodes import actors_of
from tests.leftovers import wait_for
from tests.transports.verbs.on_ray.test_nodes import SECONDS, box_class

pytestmark = pytest.mark.verbs


def test_a_growing_stored_actor_survives_its_leader_and_its_memory_actor(on_ray, tmp_path):
    box_type = rayrdma.replicated(transport="verbs", storage_path=tmp_path)(box_class())
    box = box_type.options(name="box").remote()
    assert [box.add(os.urandom(size)) for size in (1 << 20, *[10_000] * 300)][-1] == 301
    os.kill(wait_for(lambda: box.status().leader, "a leader", SECONDS).pid, signal.SIGKILL)
    assert box.add() == 302
    (host,) = actors_of("box", r"/memory-\d+").values()
    os.kill(ray.get(host.pid.remote()), signal.SIGKILL)
    assert box.add() == 303
    wait_for(lambda: box.status().whole, "health", SECONDS)
    box._info.log_directory().remove()
    wait_for(lambda: not actors_of("box", ""), "the loss to be noticed", SECONDS)
    box = rayrdma.get_actor("box", storage_path=tmp_path)
    assert (box.add(), box.status().transport) == (304, "verbs")
    box.stop(delete=True)


def test_the_option_applies_to_a_whole_pool(on_ray):
    first, second = rayrdma.Counter(pool="fast", transport="verbs"), rayrdma.Dict(pool="fast")
    second["key"] = "value"
    assert (second["key"], second._actor.status().transport) == ("value", "verbs")
    with pytest.raises(rayrdma.UsageError, match="the pool 'fast' has transport=\"verbs\""):
        rayrdma.Counter(pool="fast", transport="tcp")
    first.stop()
    second.stop()
