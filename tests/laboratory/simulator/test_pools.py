"""A local pool has workers of its own, and leaves no call running."""

import os
import time
from functools import partial

import pytest

from rayrdma.laboratory.simulator.pools import local_pool

pytestmark = pytest.mark.slow


def test_a_pool_reuses_its_workers_but_not_those_of_an_earlier_pool():
    with local_pool(1) as pool:
        first, second = pool.submit(os.getpid), pool.submit(os.getpid)
        assert first.result() == second.result()
    with local_pool(1) as pool:
        assert pool.submit(os.getpid).result() != first.result()


def test_leaving_a_pool_ends_its_calls_and_starts_no_queued_one():
    with local_pool(1) as pool:
        calls = [pool.submit(partial(time.sleep, 600)) for _ in range(3)]
    assert calls[0].done()
    assert calls[-1].cancelled()
