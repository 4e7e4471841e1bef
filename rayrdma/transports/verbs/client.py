"""Connections to the memories of `VerbsServer`s, for a process that must neither block on them nor poll while it waits.

Threads and locks: there are no locks. Only one thread at a time may use a `VerbsClient` and its connections.
"""

from __future__ import annotations

import contextlib
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.operations import CHANGE_PERMISSION, READ, WRITE
from rayrdma.model.outcomes import ACK
from rayrdma.model.permissions import Permission
from rayrdma.model.process import COUNTS_PER_INCARNATION
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING, Call, Pending
from rayrdma.transports.direct import Direct

from .connection import VerbsConnection
from .device import PyverbsError
from .exchange import Steps
from .handshake import ChangeAccess
from .here import open_device
from .layout import MIN_HEAP_BYTES, WORD_BYTES
from .lines import DONE, Line, Port
from .server import PROBE, credentials, probe_region
from .spilled import SpilledOperations

RECONNECT_DELAY_S = 2.0
"""The pause after the device has failed to connect a queue pair. An attempt may block while it resolves an address."""
TEST_POLL_INTERVAL_S = 0.001


class ServerConnection(VerbsConnection):
    """A connection that connects all its queue pairs before its first operation, and then needs no agent.

    An error of the device sets ``lost`` instead of being raised.

    Attributes:
        spin_s: how long `post` and `poll` wait for the device, for a caller that polls rarely.
        connect_problem: why the device could not connect a queue pair the last time; empty if it could.
    """

    spin_s = 0.0
    connect_problem = ""
    _is_open = False
    _first: Call | None = None
    _resume_at = 0.0

    def post(self, operation: Call) -> Any | Pending:
        if self._is_open:
            return self._attempt_safely(super().post, operation)
        self._first = operation
        return self._attempt_safely(self.begin, self._open())

    def poll(self) -> Any | Pending:
        if not self._resume_at:
            return self._attempt_safely(super().poll)
        if time.monotonic() < self._resume_at:
            return PENDING
        self._resume_at = 0.0
        return self._attempt_safely(self._resume, None)

    def _attempt_safely(self, function: Callable[..., Any], *arguments: Any) -> Any | Pending:
        if self.lost is not None:
            return PENDING
        try:
            response = function(*arguments)
            deadline = self.spin_s and time.monotonic() + self.spin_s
            while (
                deadline
                and response is PENDING
                and not (self._asked or self._resume_at)
                and time.monotonic() < deadline
            ):
                response = super().poll()
        except (EnvironmentProblem, PyverbsError) as error:
            self.lost = " ".join(str(error).split())
            return PENDING
        if response is PENDING or self._first is None:
            return response
        operation, self._first, self._is_open = self._first, None, True
        return self.post(operation)

    def _open(self) -> Steps:
        yield from super()._open()
        for name, operations in self._operations.items():
            side = self._sides[name]
            if (
                isinstance(operations, SpilledOperations)
                and side.keys.write
                and side.keys.size < side.layout.size + MIN_HEAP_BYTES
            ):
                yield from operations.grow()

    def connect(self, line: Line) -> Steps:
        while True:
            try:
                yield from super().connect(line)
            except EnvironmentProblem as problem:  # the other node may be unreachable for this device only
                self.connect_problem, self._resume_at = str(problem), time.monotonic() + RECONNECT_DELAY_S
                yield
            else:
                self.connect_problem = ""
                return

    def write_after_revocation(self, region: str) -> Any | Pending:
        """Give up write permission, and then write with the old key. The response is whether the device accepted."""

        def steps() -> Steps:
            side = self._sides[region]
            old_key = side.keys.write
            yield from self.ask(ChangeAccess(region, [self._process], [], []))
            self.hand_over(side.line, side.put(self.local(0, WORD_BYTES), 0, old_key))
            outcome = yield
            side.line.broken = True
            return outcome == DONE

        return self._attempt_safely(self.begin, steps())

    @property
    def has_news(self) -> bool:
        """Whether `poll` would make progress."""
        return self.lost is None and (self._caller.has_reply if self._asked else self.outcome is not None)

    @property
    def descriptor(self) -> int:
        """A file descriptor that signals a reply of the agent. It is edge-triggered."""
        return self._caller.descriptor


class VerbsClient:
    """This host's device, opened for one incarnation of a process.

    Args:
        n: the number of process ids.
        life: the incarnation. None is for `test`, which has no incarnations.
        watch: called with each file descriptor that must wake the process, by an edge-triggered poll.
    Raises:
        EnvironmentProblem: there is no usable device.
    """

    def __init__(
        self, process: int, n: int, life: int | None, watch: Callable[[int], None] = lambda descriptor: None
    ) -> None:
        self._process, self._n, self._life, self._watch = process, n, life, watch
        self.connections: list[ServerConnection] = []
        self.device = open_device()
        try:
            self._port = Port(self.device)
        except BaseException:
            self.device.close()
            raise
        watch(self._port.completions.descriptor)

    def connect(self, server: str, memory: str, regions: Sequence[Region]) -> ServerConnection:
        """Return a connection to a memory, given its server's address, followed by ``|`` and the server's secret."""
        address, _, secret = server.rpartition("|")
        number = None if self._life is None else self._life * COUNTS_PER_INCARNATION
        secret = credentials(secret, memory, self._process)
        connection = ServerConnection(self._port, address, secret, regions, self._process, self._n, 0, number)
        self.connections.append(connection)
        self._watch(connection.descriptor)
        return connection

    def prepare_to_sleep(self) -> bool:
        """Make the next completion wake the process. Return False if a connection has to be polled first."""
        self._port.completions.rearm()
        while self._port.collect():
            pass
        return not any(connection.has_news for connection in self.connections)

    def check(self) -> None:
        """Raise EnvironmentProblem if the device is down, or if a connection is lost."""
        self.device.check()
        for connection in self.connections:
            if connection.lost is not None:
                raise EnvironmentProblem(f"an RDMA connection was lost: {connection.lost}")

    def test(self, server: str, timeout_s: float) -> str:
        """Check that a server's `PROBE` memory accepts a write, but not a revoked one. Return what failed."""
        connection, deadline = self.connect(server, PROBE, [probe_region(self._n)]), time.monotonic() + timeout_s
        value, process = secrets.token_hex(8), self._process
        steps: list[tuple[Callable[[], Any], Any]] = [
            # An earlier test with this id has left the permission revoked.
            (partial(connection.post, Direct(CHANGE_PERMISSION, Permission(readwrite=[process]), PROBE, 0)), None),
            (partial(connection.post, Direct(WRITE, value, PROBE, process)), ACK),
            (partial(connection.post, Direct(READ, value, PROBE, process)), value),
            (partial(connection.write_after_revocation, PROBE), False),
        ]
        for start, expected in steps:
            response = start()
            while response is PENDING and connection.lost is None and time.monotonic() < deadline:
                time.sleep(TEST_POLL_INTERVAL_S)
                response = connection.poll()
            if response is True:
                return "the device has accepted a write after its permission was revoked"
            if response != expected:
                return connection.lost or connection.connect_problem or f"no response within {timeout_s:g} s"
        return ""

    def close(self) -> None:
        """Close the connections and the device."""
        for close in (*(each.close for each in self.connections), self._port.close, self.device.close):
            with contextlib.suppress(EnvironmentProblem, PyverbsError):  # the device may have been removed
                close()
        self.connections = []
