"""More callers wait than the log has sessions. None gets an error, and no command executes twice."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import rayrdma
from rayrdma.framework.caller.sessions.connections import new_nonce
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.sessions import NeverExecuted, Sessions, UnknownSession

MAX_SESSIONS, CALLERS = 8, 20


@pytest.fixture(autouse=True)
def few_sessions(monkeypatch):
    initialize = Sessions.__init__
    monkeypatch.setattr(
        Sessions, "__init__", lambda self, machine, _, *rest: initialize(self, machine, MAX_SESSIONS, *rest)
    )


def interrupt_leader(world, primitive, fault):
    leader = world.kernel.processes[primitive._actor.status().leader.pid]
    getattr(world.kernel, fault)(leader)


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_coroutines_that_wait_for_a_semaphore_are_all_served(world, fault):
    permits = rayrdma.Semaphore(1, lease=60)

    async def request():
        async with permits as token:
            return token

    async def burst():
        async with permits:
            requests = asyncio.gather(*[request() for _ in range(CALLERS)], return_exceptions=True)
            await asyncio.sleep(2)
            interrupt_leader(world, permits, fault)  # each waiter resends its command
            await asyncio.sleep(5)
        return await requests

    tokens = asyncio.run(burst())
    assert [type(token) for token in tokens] == [int] * CALLERS
    assert len(set(tokens)) == CALLERS


def test_threads_that_wait_for_a_queue_each_get_one_item(world):
    queue = rayrdma.Queue()
    with ThreadPoolExecutor(CALLERS) as threads:
        items = [threads.submit(queue.get, timeout=30) for _ in range(CALLERS)]
        time.sleep(2)
        interrupt_leader(world, queue, "kill")
        time.sleep(5)
        for item in range(CALLERS + 1):
            queue.put(item)
    assert (sorted(item.result() for item in items), queue.get(timeout=1)) == ([*range(CALLERS)], CALLERS)


def test_a_cancelled_waiter_whose_session_has_expired_reports_no_failure(world, monkeypatch):
    failures = []
    monkeypatch.setattr("rayrdma.framework.common.background_failures.report", lambda *args: failures.append(args))
    lock = rayrdma.Lock(lease=60)

    async def burst():
        async with lock:
            waiters = [asyncio.wait_for(lock.acquire_async(), 1) for _ in range(CALLERS)]
            return await asyncio.gather(*waiters, return_exceptions=True)

    assert {type(error) for error in asyncio.run(burst())} == {TimeoutError}
    assert (failures, lock.locked()) == ([], False)


def test_waiters_do_not_keep_expiring_each_other(world):
    queue = rayrdma.Queue()
    with ThreadPoolExecutor(CALLERS) as threads:
        for _ in range(CALLERS):
            threads.submit(queue.get, timeout=30)
        time.sleep(5)
        before = queue._actor.status().applied
        time.sleep(5)
        slots = queue._actor.status().applied - before
        for item in range(CALLERS):
            queue.put(item)
    assert slots < CALLERS


def test_only_a_command_that_was_not_executed_may_be_repeated(world):
    with rayrdma.Queue()._actor._info.callers.borrow() as client:
        session = client.ask(Open(new_nonce())).session
        executed, later = (Command(session, number, number, "nothing", b"") for number in (1, 2))
        client.ask(executed)
        for _ in range(MAX_SESSIONS + 1):
            client.ask(Open(new_nonce()))
        assert [type(client.ask(command)) for command in (executed, later)] == [UnknownSession, NeverExecuted]
