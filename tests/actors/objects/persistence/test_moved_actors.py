"""A stored actor remembers why it has left its pool."""

import time

import ray

import rayrdma
from rayrdma.actors.objects.hosting.gateway import gateways_of
from rayrdma.replication.pools.dry_run import MAX_MEMBER_BYTES
from tests.simulated import restart_cluster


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
