"""A program that removes an actor's directories in /dev/shm, first on one of three Ray nodes and then on all."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import ray
from ray.cluster_utils import Cluster

import rayrdma
from rayrdma.system.ray_support.cluster import _minimal_ray
from rayrdma.system.ray_support.fork_server import ForkServer
from rayrdma.system.ray_support.nodes import NAMESPACE, actor_names, addresses, this_node_id
from tests.framework.hosting.test_manager_recovery import shop_in
from tests.leftovers import SHARED_MEMORY, wait_for


def empty(shop: Any, nodes: Iterable[str]) -> None:
    for node in nodes:
        directory = SHARED_MEMORY / shop._info.spec.shared_memory_name("shop", node)
        while directory.exists():
            shutil.rmtree(directory, ignore_errors=True)


def memory_hosts() -> set[str]:
    return {name for name in actor_names() if name.startswith("shop/memory-")}


def is_whole() -> bool:
    with suppress(ray.exceptions.RayError):  # the manager restarts
        status = ray.get(ray.get_actor("shop", namespace=NAMESPACE).status.remote())
        return status.whole and not status.failures
    return False


def main(storage: Path) -> None:
    shop = shop_in(storage, machines=3)
    assert shop.sell(1) == 1
    birth, hosts = shop._info.spec.birth, memory_hosts()
    wait_for(is_whole, "all replicas")

    empty(shop, [this_node_id()])  # the manager's node
    wait_for(lambda: memory_hosts() - hosts and is_whole(), "new memories on that node", 120)
    shop = rayrdma.get_actor("shop")
    assert (shop.sell(1), shop._info.spec.birth) == (2, birth), "the actor has kept running"

    empty(shop, addresses())
    wait_for(lambda: not actor_names(), "the actor's processes to end")
    shop = rayrdma.get_actor("shop", storage_path=storage)
    assert shop.sell(1) == 3
    shop.stop(delete=True)


def run_on_three_nodes(program: Callable[[Path], None]) -> None:
    os.mkdir(folder := os.environ["RAY_TMPDIR"] + "/ray")
    (server := ForkServer(folder)).start()
    with _minimal_ray():
        cluster = Cluster()
        try:
            for _ in range(3):
                cluster.add_node(object_store_memory=2**27, include_dashboard=False)
            ray.init(cluster.address, logging_level="error")
            program(Path(sys.argv[1]))
        finally:
            ray.shutdown()
            cluster.shutdown()
            server.close()


if __name__ == "__main__":
    run_on_three_nodes(main)
