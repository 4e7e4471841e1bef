"""By default, calls wait for a bucket, and share that wait. A simulated disk with a delay is the bucket."""

import time

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.remote import channel
from rayrdma.framework.persistence import storage_config
from rayrdma.framework.replica import journaler
from rayrdma.framework.storage.folder import Folder
from tests.simulated import in_client, restart_cluster
from tests.tally import Tally

REQUEST_S = 0.03


@pytest.fixture
def tally(world):
    execute = Folder.execute
    for module in channel, storage_config:
        world.linker.patch(module, "is_bucket", lambda path: True)
    world.linker.patch(journaler, "local_path", lambda location: None)
    world.linker.patch(Folder, "execute", lambda files, one: time.sleep(REQUEST_S) or execute(files, one))
    return Tally.options(name="tally", storage_path=world.disk.path).remote()


def test_losing_the_cluster_loses_no_acknowledged_call(world, tally):
    assert [tally.add() for _ in range(5)] == [1, 2, 3, 4, 5]
    restart_cluster(world)
    assert rayrdma.get_actor("tally", storage_path=world.disk.path).add() == 6


def test_the_calls_of_a_burst_share_their_requests(tally):
    began = time.monotonic()
    assert ray.get([tally.add.remote() for _ in range(1_000)])[-1] == 1_000
    assert time.monotonic() - began < 2


def test_concurrent_callers_share_each_write(world, tally):
    def mean_latency_s(tally, delay_s):
        time.sleep(delay_s)
        tally.add()
        began = time.monotonic()
        for _ in range(10):
            tally.add()
        return (time.monotonic() - began) / 10

    callers = [in_client(world, mean_latency_s, tally, number * REQUEST_S / 2) for number in range(4)]
    assert max(caller.result() for caller in callers) < 3 * REQUEST_S
