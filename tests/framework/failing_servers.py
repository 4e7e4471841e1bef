"""A program in which the TCP server of a memory actor, and then that of a manager, cannot accept connections."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import ray

import rayrdma
from rayrdma.framework.spec.status import Failure
from rayrdma.system.ray_support.nodes import actors_of
from rayrdma.transports.tcp import ACCEPT_JOB
from tests.framework.emptied_node import run_on_three_nodes
from tests.framework.hosting.test_manager_recovery import shop_in
from tests.framework.shop import Shop
from tests.leftovers import wait_for


def break_server(host: Any) -> int:
    listener = host._server._listener
    host._server._listener = Mock(wraps=listener, **{"accept.side_effect": OSError(errno.EMFILE, "no descriptors")})
    host._repair = listener, socket.create_connection(listener.getsockname())
    return os.getpid()


def repair_server(host: Any) -> None:
    host._server._listener, client = host._repair
    client.close()


def check_failure_shows(shop: Any, host: Any) -> None:
    failure = Failure(ACCEPT_JOB, "OSError: [Errno 24] no descriptors", ray.get(host.__ray_call__.remote(break_server)))
    wait_for(lambda: failure in shop.status().failures, "the failure")
    ray.get(host.__ray_call__.remote(repair_server))
    wait_for(lambda: not shop.status().failures, "the recovery")
    assert shop.sell(1) == 1
    shop.stop(delete=True)


def main(storage: Path) -> None:
    shop = shop_in(storage, machines=3)
    wait_for(lambda: shop.status().whole, "all replicas", 120)
    check_failure_shows(shop, actors_of("shop", r"/memory-\d+").popitem()[1])

    shop = rayrdma.replicated(machines=1)(Shop).options(name="kiosk").remote()
    manager = actors_of("kiosk", "")["kiosk"]
    ray.get(manager.shares.remote())  # starts its server, as a remote caller does
    check_failure_shows(shop, manager)


if __name__ == "__main__":
    run_on_three_nodes(main)
