"""What an actor keeps when it leaves its pool: the reason for the move, and its log time."""

import time

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.core.pools.member_table import MAX_MEMBER_BYTES
from tests.simulated import restart_cluster


@pytest.mark.slow
def test_the_reason_for_a_move_survives_restores_and_snapshots(world):
    rayrdma.init(world.disk.path)
    things = rayrdma.Dict(name="things")
    things["large"] = bytes(MAX_MEMBER_BYTES)
    time.sleep(10)
    things["large"] = b""
    for needs_snapshot in False, True, False:
        if needs_snapshot:
            for gateway in gateways_of("things").values():
                ray.get(gateway.checkpoint.remote())
        restart_cluster(world)
        things["small"] = len(things)
        assert things._actor.status().moved == "it has grown to more than 4 MB"


class Clock:
    def now(self):
        return rayrdma.now()


@pytest.mark.sampled
@pytest.mark.parametrize("stored", [False, True])
def test_log_time_does_not_go_back_when_an_actor_leaves_its_pool(world, stored):
    clock = rayrdma.replicated(Clock).options(
        name="clock", pool="pool", storage_path=world.disk.path if stored else None
    )
    before = (clock := clock.remote()).now()
    world.kernel.nodes[0].wall_offset_ns -= 3600 * 10**9
    with clock.join() as replica:
        assert before <= replica.now() <= clock.now() < before + 60
