"""A cancellation finds the tasks of ``as_completed``, also in frames that were loaded."""

import asyncio
from contextlib import closing

import pytest

from rayrdma.framework.earlier import rules
from tests.framework.core.coroutines import driver
from tests.framework.core.coroutines.driver import Driven


class Collector:
    def __init__(self):
        self.never = asyncio.Event()
        self.started = 0

    async def idle(self):
        await self.never.wait()

    def results(self):
        self.started += 1  # so that only the frames can restore the call
        return asyncio.as_completed([asyncio.sleep(0), self.idle(), self.idle()])

    async def for_the_next(self):
        for each in self.results():
            await each

    async def in_the_body(self):
        for _, each in enumerate(self.results()):
            await each
            await self.never.wait()

    async def for_the_first(self):
        self.started += 1
        await next(asyncio.as_completed([self.idle(), self.idle()]))

    async def stream(self):
        for each in self.results():
            yield await each

    async def through_a_generator(self):
        async for _ in self.stream():
            await self.never.wait()

    async def nested(self):
        for each in asyncio.as_completed([self.in_the_body(), self.for_the_next()]):
            await each

    async def share(self):
        self.shared = asyncio.create_task(self.for_the_next())
        for each in asyncio.as_completed([self.shared]):
            await each

    async def join(self):
        await self.shared


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize("method", ["for_the_next", "in_the_body", "for_the_first", "through_a_generator", "nested"])
def test_the_tasks_of_as_completed_end_with_its_loop(method, is_restored):
    actor = Driven(Collector)
    other = actor.start("in_the_body")
    innocent = {*actor.machine.scheduler.loop.tasks}
    ticket = actor.start(method)
    if is_restored:
        assert actor.blockers() == []
        actor.restore()
    with closing(actor.machine):
        actor.tick(cancel_id=f"@call-{ticket}")
        assert {*actor.machine.scheduler.loop.tasks} == innocent
        assert (actor.table.failed, actor.machine.scheduler.is_unfinished(other)) == (0, True)


def test_a_task_that_another_call_awaits_keeps_its_own_tasks():
    actor = Driven(Collector)
    ticket, _ = actor.start("share"), actor.start("join")
    with closing(actor.machine):
        actor.tick(cancel_id=f"@call-{ticket}")
        assert [task.label for task in actor.machine.scheduler.loop.tasks.values()] == [
            "for_the_next",
            "idle",
            "idle",
            "join",
        ]


def test_a_stored_cancellation_of_a_release_still_skips_as_completed(monkeypatch):
    monkeypatch.setattr(driver, "FORMAT", rules.WHOLE_CANCELLATIONS.since - 1)
    actor = Driven(Collector)
    ticket = actor.start("for_the_next")
    with closing(actor.machine):
        actor.tick(cancel_id=f"@call-{ticket}")
        assert len(actor.machine.scheduler.loop.tasks) == 2
