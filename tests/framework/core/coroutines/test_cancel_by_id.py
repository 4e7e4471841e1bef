"""A cancellation does the same on a replica that has started from a snapshot."""

import asyncio
from contextlib import closing

import pytest

from tests.framework.core.coroutines.driver import Driven


async def fail():
    raise ValueError


class Racer:
    async def start(self):
        self.never = asyncio.Event()
        self.task = asyncio.create_task(self.idle())
        await asyncio.gather(self.task, fail())

    async def idle(self):
        await self.never.wait()

    async def race(self):
        await asyncio.wait([self.task])


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_failed_gather_does_not_protect_a_task(is_restored):
    actor = Driven(Racer)
    with pytest.raises(ValueError, match="in fail"):
        actor.call("start")
    ticket = actor.start("race")
    if is_restored:
        actor.restore()
    with closing(actor.machine):
        actor.tick(cancel_id=f"@call-{ticket}")
        assert actor.value.task.cancelled()
        assert not actor.table.aborted
