"""Calls that overwrite large values inflate the estimate of a state's size. Nothing drastic may follow from that."""

import time

import numpy as np
import pytest

import rayrdma
from rayrdma.framework.core.consensus import leader, state, succession
from rayrdma.framework.hosting import health, status_collection
from rayrdma.testing import SimulatedCluster
from rayrdma.testing.world import forks

pytestmark = [pytest.mark.world, pytest.mark.slow]
MB = 1_000_000


class Buffer:
    def __init__(self, ballast_bytes=0):
        self.arrays, self.ballast = {}, bytes(ballast_bytes)

    def store(self, key, array):
        self.arrays[key] = array


def longest_write(cluster, buffer, calls, keys=4):
    longest = 0
    for number in range(calls):
        began = cluster.now
        buffer.store(number % keys, np.full(MB, number % 256, np.uint8))
        longest = max(longest, cluster.now - began)
        cluster.advance(0.02)
    return longest


QUICK_AND_SLOW_TO_COPY = pytest.mark.parametrize("ballast_bytes", [0, 3 * MB], ids=["quick", "slow"])


@QUICK_AND_SLOW_TO_COPY
@pytest.mark.parametrize(("keys", "replicas"), [(4, 3), (12, 2)])
def test_only_a_state_that_is_measured_as_large_loses_a_replica(world, monkeypatch, ballast_bytes, keys, replicas):
    monkeypatch.setattr(forks, "FORKED_CALL_NS", 1_000_000_000)  # calls continue during a measurement
    for module in health, status_collection:
        world.linker.patch(module, "LARGE_STATE_BYTES", 10 * MB)
    buffer = rayrdma.replicated(Buffer).remote(ballast_bytes)
    for number in range(140):
        buffer.store(number % keys, np.full(MB, number, np.uint8))
        time.sleep(0.05)
    time.sleep(2)
    assert len(buffer.status().replicas) == replicas


@QUICK_AND_SLOW_TO_COPY
def test_the_estimate_does_not_prolong_the_wait_for_a_lost_writer_of_snapshots(monkeypatch, ballast_bytes):
    monkeypatch.setattr(leader, "MAX_RING_BLOB_BYTES", 16 * MB)
    monkeypatch.setattr(state, "DRAFT_SPARE_BYTES", MB)  # a ring of calls exceeds this, so no takeover is possible
    monkeypatch.setattr(succession, "UNMEASURED_BYTES", MB)
    monkeypatch.setattr(succession, "SLOW_COPY_BYTES", 2 * MB)
    with SimulatedCluster(storage=False) as cluster:
        buffer = rayrdma.replicated(replicas=3 if ballast_bytes else 2)(Buffer).remote(ballast_bytes)
        longest_write(cluster, buffer, 150)
        replicas = {process: each.incarnation.replica for process, each in cluster._replicas}
        followers = [process for process, replica in replicas.items() if replica.leader is None]
        cluster._world.kernel.pause(max(followers, key=lambda process: replicas[process].snapshots.slot))
        assert longest_write(cluster, buffer, 40) < 0.5
