"""A watch through Ray outlives the gateway that serves it."""

import time
from queue import SimpleQueue

import ray

import rayrdma
from tests.tally import Tally


def test_a_watch_continues_after_its_gateway_is_gone_for_good(world):
    tally, heard = Tally.options(name="tally").remote(), SimpleQueue()
    time.sleep(1)  # until a replica's host has started, the manager is the gateway, and killing that stops the actor
    watched = rayrdma.get_actor("tally")
    vars(watched._info)["callers"] = None
    watched.get.on_change(heard.put)
    time.sleep(1)
    ray.kill(watched._info.gateways.current())
    time.sleep(1)
    tally.add()
    assert heard.get(timeout=30) == 1
