"""A call returns even if every response takes longer than `MAX_ATTEMPT_TIMEOUT_S`, as it does on a busy disk.

A caller that retries closes its connection, and so loses the response. The retry has to wait for the storage again.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from rayrdma.framework.caller.sessions import async_session
from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.client import failover
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, pack
from rayrdma.framework.node.dialing import LocalDialer
from tests.framework.log_double import LogDouble, log  # noqa: F401
from tests.framework.replica.test_misbehaving_methods import held, restored
from tests.leftovers import PATIENCE

DELAY_S = 0.1
TIMEOUT_S = PATIENCE / 2


@pytest.fixture(autouse=True)
def short_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "INITIAL_ATTEMPT_TIMEOUT_S", DELAY_S / 10)
    monkeypatch.setattr(failover, "MAX_ATTEMPT_TIMEOUT_S", DELAY_S / 5)
    monkeypatch.setattr(async_session, "MIN_LONG_POLL_TICK_S", DELAY_S / 20)


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["joined", "thread", "event loop"])
def test_a_call_returns_while_the_disk_is_slow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caller: str) -> None:
    with held(restored(tmp_path)) as (replica, _), monkeypatch.context() as disk:
        disk.setattr(os, "fdatasync", lambda descriptor: time.sleep(DELAY_S))
        callers = SessionPool(
            "shop", LocalDialer(replica._supervisor.log_dir), replica.calls if caller == "joined" else None
        )

        async def sell() -> Any:
            return await callers.async_session().call("sell", pack([3]), False, False)

        if caller == "event loop":
            assert result(asyncio.run(asyncio.wait_for(sell(), TIMEOUT_S))) == 3
        else:
            assert result(callers.call("sell", pack([3]), False, TIMEOUT_S)) == 3


@pytest.mark.sampled
@pytest.mark.parametrize("in_loop", [False, True])
def test_a_waiting_command_gets_its_slow_response(log: LogDouble, in_loop: bool) -> None:  # noqa: F811
    client = LogClient(log)
    command = Command(client.ask(Open("nonce")).session, 1, 1, "add", pack(["entry"]))
    wait = WaitCall("get", NO_ARGUMENTS, b"", command=command)
    log.delay_s = DELAY_S
    if in_loop:
        response = asyncio.run(asyncio.wait_for(SessionPool("journal", log).wait_async(wait), TIMEOUT_S))
    else:
        response = client.ask(wait, TIMEOUT_S)
    assert result(response) == ["entry"]


def test_the_storage_thread_survives_a_response_that_cannot_be_sent(tmp_path: Path) -> None:
    """A caller may hang up while its delayed response is being sent. Without that thread no call would return."""
    with held(restored(tmp_path)) as (replica, _):
        incarnation, errors = replica._supervisor.incarnation, [KeyError("the caller has hung up")]
        send = incarnation.socket.send

        def fail_once(*arguments: Any) -> None:
            if errors and threading.current_thread() is incarnation.journaler.thread:
                raise errors.pop()
            send(*arguments)

        incarnation.socket.send = fail_once
        incarnation.journaler._try_store_inline = lambda now: False  # as after a slow write
        joined = SessionPool("shop", LocalDialer(replica._supervisor.log_dir), replica.calls)
        assert result(joined.call("sell", pack([3]), False, TIMEOUT_S)) == 3
        assert not errors
        assert replica._supervisor.incarnation is incarnation


def test_a_caller_stops_spinning_once_two_responses_were_slow(tmp_path, monkeypatch):
    monkeypatch.setattr(failover, "INITIAL_ATTEMPT_TIMEOUT_S", TIMEOUT_S)
    with held(restored(tmp_path)) as (replica, _), monkeypatch.context() as disk:
        disk.setattr(os, "fdatasync", lambda descriptor: time.sleep(0.05))
        client = LogClient(LocalDialer(replica._supervisor.log_dir))
        for _ in range(3):
            client.command("sell", pack([1]), TIMEOUT_S)
        disk.setattr(client._spin, "until", lambda poll: pytest.fail("the caller has spun"))
        assert result(client.command("sell", pack([1]), TIMEOUT_S)) == 4
