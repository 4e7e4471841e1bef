"""A remote caller of a multi-node actor keeps its connection to a replica that is only slow."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.session_pool import SessionPool
from rayrdma.framework.core.client.failover import MAX_ATTEMPT_TIMEOUT_S
from rayrdma.framework.spec.arguments import pack_checked_arguments
from rayrdma.transports.tcp import TcpCaller, TcpServer
from tests.framework.log_double import LogDouble, log  # noqa: F401
from tests.leftovers import PATIENCE


class RemoteDialer:
    """Reaches the log over TCP, and counts the connections. Each one costs a key exchange."""

    prefers_local_reads = single_node = False

    def __init__(self, double: LogDouble) -> None:
        server = TcpServer("tcp://127.0.0.1:*", lambda process: "secret", lambda *_: None, lambda process: double.path)
        self._address, self.connections = f"{server.address}|secret", 0
        self.check_available = double.check_available

    def next_candidate(self, process: int) -> int:
        return (process + 1) % 2

    def reload(self):
        return self

    def pid(self, process: int) -> None:
        return None

    def connect(self, process: int) -> TcpCaller:
        if process:  # the log's other node
            raise ProcessLookupError
        self.connections += 1
        return TcpCaller(self._address, process)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("in_loop", [False, True])
def test_a_slow_replica_costs_no_further_key_exchange(log: LogDouble, in_loop: bool) -> None:  # noqa: F811
    """The last response takes longer than any one attempt, so a caller that reconnects would never get it."""
    folder = RemoteDialer(log)
    callers = SessionPool("journal", folder)

    async def add(entry: str) -> Any:
        if in_loop:
            return result(await callers.async_session().call("add", pack_checked_arguments((entry,), {}), False, False))
        return result(callers.call("add", pack_checked_arguments((entry,), {}), False, PATIENCE / 4))

    async def calls() -> None:
        await add("fast")
        log.delay_s = 0.3
        await add("slow")
        log.delay_s = MAX_ATTEMPT_TIMEOUT_S + 0.1
        assert await add("slower") == ["fast", "slow", "slower"]

    asyncio.run(asyncio.wait_for(calls(), PATIENCE / 2))
    assert folder.connections == 1
