"""The *tunnel*: a Ray actor that passes frames to the ports of its node, for callers that cannot reach those ports.

It neither reads nor orders the frames. To a caller, its death is a broken connection. All callers share a node's
tunnel, which ends with the actors that it has served, or with the process that has started it. A caller that still
needs it starts a new one.
"""

from __future__ import annotations

import asyncio

import ray

from rayrdma.framework.node.port_check import probe_address
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.tcp import RECONNECT_INTERVAL_S, TcpCaller

MAX_EXCHANGES = 100_000
"""Ray's limit on concurrent calls. Each needs a connection, so the limit on open files is reached first."""
IDLE_CONNECTION_S = 1.0
"""How long an unused connection stays open. Closing it shows the leader that its caller may be gone."""
EXIT_CHECK_INTERVAL_S = 2.0


class Tunnel:
    """Holds a TCP connection for each `TunnelCaller` that is in use."""

    def __init__(self) -> None:
        self._idle: dict[bytes, tuple[TcpCaller, asyncio.TimerHandle]] = {}
        self._addresses: dict[str, None] = {}  # the ports that have been used, and may still be open
        self._used_at = 0.0
        self._exit_check: asyncio.Task[None] | None = None

    async def exchange(self, caller_id: bytes, address: str, process: int, request: bytes) -> bytes:
        """Send a request to a replica. Return its reply, or empty bytes if the replica is unreachable."""
        self._addresses[address] = None
        self._used_at = monotonic()
        self._exit_check = self._exit_check or asyncio.create_task(self._exit_when_unneeded())
        connection = self._take_idle(caller_id) or TcpCaller(address, process)
        reply = b""
        try:
            connection.submit(request)
            reply = await _receive(connection)
        finally:
            if not reply:
                connection.close()
        if reply:
            self._close_idle(caller_id)  # a request that the caller has given up may have finished meanwhile
            timer = asyncio.get_running_loop().call_later(IDLE_CONNECTION_S, self._close_idle, caller_id)
            self._idle[caller_id] = connection, timer
        return reply

    async def _exit_when_unneeded(self) -> None:
        # A port is also closed while its process restarts, but callers then keep trying.
        while monotonic() < self._used_at + EXIT_CHECK_INTERVAL_S or self._has_open_port():
            await asyncio.sleep(EXIT_CHECK_INTERVAL_S)
        ray.kill(ray.get_runtime_context().current_actor)

    def _has_open_port(self) -> bool:
        for address in list(self._addresses):
            if not isinstance(probe_address(address, RECONNECT_INTERVAL_S), ConnectionRefusedError):
                return True
            del self._addresses[address]
        return False

    def _take_idle(self, caller_id: bytes) -> TcpCaller | None:
        if caller_id not in self._idle:
            return None
        connection, timer = self._idle.pop(caller_id)
        timer.cancel()
        return connection

    def _close_idle(self, caller_id: bytes) -> None:
        connection = self._take_idle(caller_id)
        if connection is not None:
            connection.close()


async def _receive(connection: TcpCaller) -> bytes:
    loop = asyncio.get_running_loop()
    wake = asyncio.Event()
    loop.add_reader(connection.fileno(), wake.set)
    try:
        while (reply := connection.take()) is None and not connection.unreachable:
            # A failed connect is retried only in `take`, so poll even if nothing arrives.
            timer = loop.call_later(RECONNECT_INTERVAL_S, wake.set)
            await wake.wait()
            wake.clear()
            timer.cancel()
    finally:
        loop.remove_reader(connection.fileno())
    return reply or b""


TunnelActor = ray.remote(
    num_cpus=0,
    memory=1,  # Ray ignores the scheduling strategy of an actor that requests no resources
    max_concurrency=MAX_EXCHANGES,
    enable_task_events=False,
    allow_out_of_order_execution=True,
)(Tunnel)
