"""Large arguments are distributed before their call. Other callers may overtake it, but its own caller's may not."""

import asyncio
import os

import pytest
import ray

import rayrdma
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.consensus.carrier import ARGUMENTS, Carrier
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.serde.calls import pack
from rayrdma.transports.blobs.blob import blob_in_heap
from tests.framework.directory.test_name_races import wait_for
from tests.simulated import in_client

LARGE = 1_500_000
pytestmark = pytest.mark.parametrize("pool", [None, "pool"])
on_any_nodes = pytest.mark.parametrize("nodes", [pytest.param(n, marks=pytest.mark.world(nodes=n)) for n in (1, 3)])


class Blobs:
    def __init__(self):
        self.blobs = []

    def add(self, blob):
        self.blobs.append(blob)

    def touch(self):
        pass

    @rayrdma.read
    def sizes(self):
        return [*map(len, self.blobs)]


@pytest.fixture
def transfers(world):
    """Make each distribution slow, and return a list with an item for each that has begun."""
    begun, distribute = [], Carrier.distribute

    async def distribute_slowly(carrier, memories, region, *args):
        begun.extend([region] if region == ARGUMENTS else [])
        await carrier.process.sleep(150)
        return await distribute(carrier, memories, region, *args)

    world.linker.patch(Carrier, "distribute", distribute_slowly)
    return begun


@pytest.mark.sampled
@on_any_nodes
def test_other_callers_do_not_wait_for_a_large_call(world, transfers, pool, nodes):
    blobs = rayrdma.replicated(pool=pool)(Blobs).remote()
    blobs.add(b"")
    large = in_client(world, blobs.add, bytes(LARGE))
    wait_for(lambda: transfers)
    blobs.add(b"x")
    assert blobs.sizes() == [0, 1]
    large.result()
    assert blobs.sizes() == [0, 1, LARGE]


@pytest.mark.sampled
@on_any_nodes
@pytest.mark.parametrize("size", [1_000, LARGE])
@pytest.mark.parametrize("path", ["direct", "ray", "call_async"])
def test_a_callers_own_calls_keep_their_order(world, transfers, pool, nodes, path, size):
    world.kernel.process.environ[SWITCH] = str(int(path == "direct"))
    blobs = rayrdma.replicated(pool=pool)(Blobs).remote()
    calls = [(blobs.sizes,), (blobs.add, bytes(size)), (blobs.add, b"x")] * 3

    async def gather():
        await blobs.touch.call_async()
        return await asyncio.gather(*(method.call_async(*args) for method, *args in calls))

    if path == "call_async":
        results = asyncio.run(gather())
    else:
        results = ray.get([method.remote(*args) for method, *args in calls])
    assert results[::3] == [[], [size, 1], [size, 1] * 2]


def test_a_large_call_executes_once_if_the_leader_dies_while_it_is_distributed(world, transfers, pool):
    blobs = rayrdma.replicated(pool=pool)(Blobs).remote()
    leader, large = blobs.status().leader.pid, in_client(world, blobs.add, bytes(LARGE))
    wait_for(lambda: transfers)
    os.kill(leader, 9)
    large.result()
    assert blobs.sizes() == [LARGE]


@pytest.mark.sampled
def test_the_blobs_of_a_call_count_towards_the_limit(world, transfers, pool):
    blobs = rayrdma.replicated(pool=pool, state_bytes=2_000_000)(Blobs).remote()
    for _ in range(10):
        blobs.add(bytes(70_000))
    with pytest.raises(StateTooLarge):
        blobs.add(bytes(LARGE))


def test_a_retry_of_an_executed_call_does_not_log_its_arguments_again(world, transfers, pool):
    blobs, issued = rayrdma.replicated(pool=pool)(Blobs).remote(), []
    with blobs._info.callers.borrow() as client:
        response = client.command(
            "add" + blobs._info.method_suffix, pack((bytes(LARGE),), {}, blob_in_heap), issued=issued
        )
        transfers.clear()
        assert client.ask(issued[0]) == response
    assert not transfers
    assert blobs.sizes() == [LARGE]
