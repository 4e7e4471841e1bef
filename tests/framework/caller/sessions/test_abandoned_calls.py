"""A call that timed out, was interrupted or failed never executes after a later call, and never blocks one."""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import GetTimeoutError

from rayrdma.framework.api.handle import Handle
from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.client.session import AbandonedCommands
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.references import noting_pending
from rayrdma.framework.spec.arguments import pack_checked_arguments
from rayrdma.model.errors import EnvironmentProblem, UsageError
from tests.framework.log_double import LogDouble, log  # noqa: F401
from tests.leftovers import PATIENCE, wait_for

READS = {"add": False, "get": True}
EVENT = WaitCall("get", b"", b"")


def handle_of(double: LogDouble, birth: str) -> Any:
    """Return a handle with connections of its own, as one on another node has."""
    spec = SimpleNamespace(
        reads=READS,
        is_read_only=READS.get,
        skips_log=READS.get,
        pack=pack_checked_arguments,
        pack_call=partial(noting_pending, pack_checked_arguments),
        storage=None,
    )
    spec.origin, spec.returns, spec.is_property = birth, (), lambda name: False
    callers = SessionPool("journal", double, instance_id=birth)
    ref = SimpleNamespace(name="journal", method_suffix="", async_calls_in_flight=0, spec=spec, callers=callers)
    return Handle(ref)


@pytest.fixture
def journal(log: LogDouble) -> Any:  # noqa: F811
    handle = handle_of(log, uuid.uuid4().hex)
    handle._log = log
    return handle


async def until_stalled(double: LogDouble, count: int = 1) -> None:
    await asyncio.to_thread(wait_for, lambda: len({each.number for each in double.put_aside}) >= count, "the commands")


def time_out(journal: Any) -> None:
    while not journal._log.put_aside:
        with pytest.raises(GetTimeoutError):
            journal.add.options(timeout=0.05)("abandoned")


def interrupt(journal: Any) -> None:
    wait = LogClient._wait

    def interrupted(client: LogClient, ask: Any, *args: Any) -> Any:
        if getattr(ask.request, "method", "") != "add":
            return wait(client, ask, *args)
        wait_for(lambda: journal._log.put_aside, "the command")
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LogClient, "_wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            journal.add("abandoned")


async def cancel_stalled(journal: Any, call: Any) -> None:
    task = asyncio.ensure_future(call)
    await until_stalled(journal._log)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def cancel(journal: Any) -> None:
    asyncio.run(cancel_stalled(journal, journal.add.call_async("abandoned")))


async def add_when_ready(journal: Any, entry: str) -> Any:
    waiter = journal._info.callers.take_async()
    try:
        return result(await waiter.command("add", pack_checked_arguments((entry,), {}), EVENT, math.inf, issued=[]))
    finally:
        journal._info.callers.release(waiter)


def cancel_wait(journal: Any) -> None:
    asyncio.run(cancel_stalled(journal, add_when_ready(journal, "abandoned")))


def add_while_session_is_taken(journal: Any) -> Any:
    with journal._info.callers.borrow():  # as by another thread
        return journal.add("later")


LATER_CALLS: dict[str, Callable[[Any], list[str]]] = {
    "command": lambda journal: journal.add("later"),
    "command in another session": add_while_session_is_taken,
    "read": lambda journal: journal.get(),
    "another handle": lambda journal: handle_of(journal._log, journal._info.spec.origin).add("later"),
    "async command": lambda journal: asyncio.run(journal.add.call_async("later")),
    "async read": lambda journal: asyncio.run(journal.get.call_async()),
    "async wait": lambda journal: asyncio.run(add_when_ready(journal, "later")),
}


@pytest.mark.sampled
@pytest.mark.parametrize("later", LATER_CALLS)
@pytest.mark.parametrize("abandon", [time_out, interrupt, cancel, cancel_wait])
def test_an_abandoned_call_never_executes_after_a_later_one(journal: Any, abandon: Any, later: str) -> None:
    journal._log.stalled = True
    abandon(journal)
    journal._log.stalled = False
    seen = LATER_CALLS[later](journal)
    assert journal._log.deliver_stalled() == seen


@pytest.mark.parametrize("abandon", [time_out, interrupt, cancel, cancel_wait])
def test_the_mutant_that_forgets_abandoned_calls_is_caught(
    journal: Any, abandon: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(AbandonedCommands, "add", lambda self, command: None)
    journal._log.stalled = True
    abandon(journal)
    journal._log.stalled = False
    assert add_while_session_is_taken(journal) == ["later"]
    assert journal._log.deliver_stalled() == ["later", "abandoned"]


@pytest.mark.parametrize("blocking", [False, True])
def test_a_cancelled_call_leaves_the_calls_before_it_intact(journal: Any, blocking: bool) -> None:
    async def calls() -> None:
        await journal.add.call_async("first")
        journal._log.stalled = True
        kept, cancelled = (asyncio.ensure_future(journal.add.call_async(each)) for each in ("kept", "cancelled"))
        await until_stalled(journal._log, 2)
        cancelled.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await cancelled
        journal._log.stalled = False
        seen = journal.get() if blocking else await journal.get.call_async()
        assert seen == journal._log.deliver_stalled() == ["first", "kept", "cancelled"]
        assert await kept == ["first", "kept"]
        assert (await journal.add.call_async("last"))[-1] == "last"

    asyncio.run(asyncio.wait_for(calls(), PATIENCE))


def test_the_timeout_of_a_later_call_covers_the_settling(journal: Any) -> None:
    journal._log.stalled = True
    time_out(journal)
    with pytest.raises(GetTimeoutError, match=r"within 0\.05 seconds"):
        journal.get.options(timeout=0.05)()
    with pytest.raises(GetTimeoutError, match=r"within 0\.05 seconds"):
        asyncio.run(journal.get.options(timeout=0.05).call_async())


def test_async_calls_continue_after_one_has_failed_without_reaching_the_log(journal: Any) -> None:
    async def calls() -> None:
        await journal.add.call_async("first")
        journal._log.stalled, journal._log.error = True, EnvironmentProblem("no replica")
        for _ in range(2):
            with pytest.raises(EnvironmentProblem, match="no replica"):
                await journal.add.call_async("failed")
        journal._log.stalled, journal._log.error = False, None
        assert await journal.add.call_async("later") == journal._log.deliver_stalled() == ["first", "later"]

    asyncio.run(asyncio.wait_for(calls(), PATIENCE))


def test_async_calls_continue_after_the_log_has_refused_everything(journal: Any) -> None:
    async def calls() -> None:
        await journal.add.call_async("first")
        journal._log.refusing = True
        for error in await asyncio.gather(*map(journal.add.call_async, "abc"), return_exceptions=True):
            assert isinstance(error, UsageError)
        # This response follows the refusals of the no-ops. If they are still in flight, the read is refused with them.
        with contextlib.suppress(UsageError):
            await journal.get.call_async()
        assert await journal.get.call_async() == ["first"]
        journal._log.refusing = False
        assert await journal.add.call_async("later") == ["first", "later"]

    asyncio.run(asyncio.wait_for(calls(), PATIENCE))


def test_a_stale_read_does_not_wait_for_abandoned_calls(journal: Any) -> None:
    journal._log.stalled = True
    time_out(journal)
    assert asyncio.run(journal.get.options(stale=True, timeout=PATIENCE).call_async()) == []


@pytest.mark.parametrize("first", ["settle", "settle before a wait", "probe"])
def test_async_calls_do_not_need_the_default_executor(journal: Any, first: str) -> None:
    """Its threads may all be waiting for this very call, as in ``asyncio.to_thread(jobs.get)``."""
    if first == "probe":
        journal._info.spec.storage = "stored"
        journal._router.probe_if_idle = lambda timeout: None
    else:
        journal._log.stalled = True
        time_out(journal)
        journal._log.stalled = False

    async def calls() -> None:
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        consumer = loop.run_in_executor(None, done.wait)
        call = add_when_ready(journal, "later") if "wait" in first else journal.add.call_async("later")
        try:
            assert await asyncio.wait_for(call, PATIENCE) == ["later"]
        finally:
            done.set()
            await consumer

    asyncio.run(calls())
