"""The actor's event loop behaves as asyncio's does, where libraries and newer Pythons depend on the details."""

import asyncio
import inspect
import uuid
from contextvars import Context

import pytest

import rayrdma
from tests.framework.core.coroutines.driver import Driven

pytestmark = pytest.mark.versions


class Worker:
    async def _draw(self):
        return uuid.uuid4(), rayrdma.now()

    async def draw_in_empty_contexts(self):
        loop = asyncio.get_running_loop()
        called = loop.create_future()
        loop.call_soon(lambda: called.set_result(uuid.uuid4()), context=Context())
        return await asyncio.create_task(self._draw(), context=Context()), await called

    async def states_of_a_task(self):
        task = asyncio.create_task(self._draw_later())
        states = []
        for _ in range(3):
            states.append(inspect.getcoroutinestate(task.get_coro()))
            await asyncio.sleep(0)
        return states

    async def _draw_later(self):
        await asyncio.sleep(0)

    async def is_own_task(self):
        return asyncio.current_task().get_loop() is asyncio.get_running_loop()


def test_an_empty_context_stays_deterministic():
    assert Driven(Worker).call("draw_in_empty_contexts") == Driven(Worker).call("draw_in_empty_contexts")


def test_a_task_shows_the_state_of_its_coroutine():
    assert Driven(Worker).call("states_of_a_task") == asyncio.run(Worker().states_of_a_task())


def test_the_loop_runs_inside_a_task_of_another_loop():
    async def main():
        task = asyncio.current_task()
        assert Driven(Worker).call("is_own_task")
        assert asyncio.current_task() is task
        await asyncio.sleep(0)

    asyncio.run(main())
