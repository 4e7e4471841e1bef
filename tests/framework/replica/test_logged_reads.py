"""A read that goes through the log leaves no cached value behind, just like one that does not."""

import asyncio
import os
from functools import cached_property

import pytest
import ray

import rayrdma


class Total:
    def __init__(self):
        self.items = []

    @cached_property
    def _sum(self):
        return sum(self.items)

    @cached_property
    def _history(self):
        return []

    def add(self, item):
        self.items.append(item)
        self._history.append(item)

    @rayrdma.read
    def get(self):
        return self._sum, len(self._history)


class AsyncTotal(Total):
    async def wait(self):
        await asyncio.sleep(1)


def by_remote(total):
    return ray.get([total.add.remote(1), total.get.remote()])[1]


def by_call_async(total):
    async def gather():
        return await asyncio.gather(total.add.call_async(1), total.get.call_async())

    return asyncio.run(gather())[1]


@pytest.mark.sampled
@pytest.mark.parametrize("add_and_get", [by_remote, by_call_async])
@pytest.mark.parametrize(
    ("cls", "options"),
    [(Total, {}), (Total, {"pool": "pool"}), (Total, {"atomic": True}), (Total, {"ttl": 100}), (AsyncTotal, {})],
)
def test_a_value_that_a_read_has_cached_is_dropped_before_the_next_write(world, cls, options, add_and_get):
    total = rayrdma.replicated(**options)(cls).remote()
    assert [add_and_get(total) for _ in range(3)] == [(1, 1), (2, 2), (3, 3)]
    os.kill(total.status().leader.pid, 9)
    assert add_and_get(total) == total.get() == (4, 4)
