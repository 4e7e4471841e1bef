"""``ray.get`` and ``ray.wait`` keep their timeouts while idle time is skipped, and a deadlock names them."""

import asyncio
import gc

import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster

pytestmark = pytest.mark.world


@rayrdma.replicated
class Gate:
    async def wait(self):
        await asyncio.Event().wait()

    def fail(self):
        raise KeyError


def test_a_wait_ends_at_its_timeout_or_is_a_deadlock():
    with SimulatedCluster() as cluster:
        ref = Gate.remote().wait.remote()
        for timeout in 1, 100:
            began = cluster.now
            with pytest.raises(GetTimeoutError):
                ray.get(ref, timeout=timeout)
            assert ray.wait([ref], timeout=timeout) == ([], [ref])
            assert cluster.now - began == pytest.approx(2 * timeout, abs=0.05)
        with pytest.raises(Deadlock, match=r"waits in ray\.get"):
            ray.get(ref)


def test_an_unfetched_error_is_not_logged_after_its_block(caplog):
    with SimulatedCluster():
        ref = Gate.remote().fail.remote()
        ray.wait([ref])
    del ref
    gc.collect(1)
    assert "Unhandled error" not in caplog.text
