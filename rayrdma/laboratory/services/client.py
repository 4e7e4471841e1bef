"""The client of a service. It generates the load, finds the leader, retries, and records what it sees."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import count

from rayrdma.model.process import Process
from rayrdma.model.tasks import Event, Nursery

from .load import Load
from .messages import Operation, Redirect, Reply, Request
from .records import LATENCY, RESENT_NAME, TIME_DIGITS, make_value, note_reply, note_start, value_id

REDIRECT_PAUSE_SHARE = 0.1
"""The share of the retry timeout for which a client pauses while the servers do not agree on a leader."""


class Client:
    """One client process.

    It reads the time with ``Process._clock``, which unlike ``now`` also works in a play.

    Args:
        servers: the number of servers, which are the first processes.
    """

    def __init__(self, process: Process, load: type[Load], servers: int) -> None:
        self._process, self._load, self._servers = process, load, servers
        self._leader = 0
        self._seen: dict[int, str | None] = {}  # the latest value of each key that this client knows
        self._waiting: dict[int, _Exchange] = {}
        # When the latest reply arrived, and when its request had last been sent.
        self._replied_at = self._replied_sent_at = -math.inf

    async def run(self) -> None:
        """Make requests until the run's duration is over or, if it has none, until all have been answered."""
        process = self._process
        numbers = iter(range(1, 1 + self._load.requests)) if process.duration is None else count(1)
        with process.nursery() as tasks:
            tasks.start(self._receive())
            if self._load.rate:
                await self._run_open_loop(numbers, tasks)
            else:
                for number in numbers:
                    await self._call(0, number, process._clock())

    async def _run_open_loop(self, numbers: Iterator[int], tasks: Nursery) -> None:
        """Start each request at its time of arrival, or as soon afterwards as a session is free.

        An arrival is drawn only after the previous one has started, so a backlog of any length costs nothing.
        """
        process, load = self._process, self._load
        per_ms = load.rate / 1000 / load.clients
        free: list[int] = []
        opened, freed = 0, process.signal()

        async def call(session: int, number: int, due: float) -> None:
            await self._call(session, number, due)
            free.append(session)
            freed.happens()

        due = process._clock()
        for number in numbers:
            due += process.rng.expovariate(per_ms)
            if (early := due - process._clock()) > 0:
                await process.sleep(early)
            if not free and opened < load.sessions:
                free.append(opened)
                opened += 1
            while not free:
                await freed.next()
            if len(tasks.children) > 2 * opened:
                tasks.tidy()
            tasks.start(call(free.pop(), number, due))
        while len(free) < opened:
            await freed.next()

    async def _call(self, session: int, number: int, due: float) -> None:
        """Make one request, and record it."""
        process, size = self._process, self._load.value_bytes
        request = self._draw_request(session, number)
        now = process._clock()
        due = min(due, now)  # the end of a sleep is rounded
        note_start(process, request, value_id(request.expected, process.n, size), now - due)
        result = await self._send_until_answered(request)
        note_reply(process, number, value_id(result, process.n, size))
        process.note(LATENCY, round(process._clock() - due, TIME_DIGITS))
        has_stored = request.operation == "write" or (request.operation == "swap" and result == request.expected)
        self._seen[request.key] = request.value if has_stored else result

    def _draw_request(self, session: int, number: int) -> Request:
        process, load = self._process, self._load
        key = process.rng.randrange(load.keys)
        if process.rng.random() < load.reads:
            return Request(process.id, session, number, "read", key)
        operation: Operation = "swap" if process.rng.random() < load.swaps else "write"
        expected = self._seen.get(key) if operation == "swap" else None
        value = make_value(process.id, number, load.value_bytes)
        return Request(process.id, session, number, operation, key, value, expected)

    async def _send_until_answered(self, request: Request) -> str | None:
        """Send a request to one server after another, and return the result of the first reply."""
        process, retry = self._process, self._load.retry
        exchange = self._waiting[request.number] = _Exchange()
        was_redirected, attempts = False, 0
        while exchange.reply is None:
            server = exchange.server = self._leader
            exchange.sent_at, exchange.redirect = process._clock(), None
            process.send(server, request)
            if attempts:
                process.note(RESENT_NAME, request.number)
            attempts += 1
            await self._wait(exchange, retry)
            while exchange.reply is None and exchange.redirect is None and self._is_queued(exchange):
                await self._wait(exchange, retry)
            if exchange.reply is not None:
                break
            named = None if exchange.redirect is None else exchange.redirect.leader
            if self._leader == server:  # otherwise another session has already moved on
                self._leader = self._server_or(named, (server + 1) % self._servers)
            if exchange.redirect is not None and was_redirected:
                await self._wait(exchange, REDIRECT_PAUSE_SHARE * retry)
            was_redirected = exchange.redirect is not None
        del self._waiting[request.number]
        return exchange.reply.result

    def _server_or(self, named: int | None, default: int) -> int:
        """Return the server that a message names. A Byzantine server may name anything."""
        return named if named is not None and 0 <= named < self._servers else default

    def _is_queued(self, exchange: _Exchange) -> bool:
        """Return whether replies to earlier requests are still arriving.

        The server is then only busy. Retries would add to its load, until it did nothing else.
        """
        is_recent = self._process._clock() - self._replied_at < self._load.retry
        return is_recent and self._replied_sent_at <= exchange.sent_at < self._replied_at

    async def _wait(self, exchange: _Exchange, timeout: float) -> None:
        """Wait for the next reply to a request or redirection of it, but at most for ``timeout``."""
        process = self._process
        exchange.changed = process.event()
        await process.first(1, (exchange.changed, process.sleep(timeout)))

    async def _receive(self) -> None:
        while True:
            server, message = await self._process.receive(Reply, Redirect)
            exchange = self._waiting.get(message.number)
            if exchange is None or exchange.reply is not None:  # a retry was answered too
                continue
            if isinstance(message, Reply):  # it counts even if it answers an earlier attempt
                exchange.reply = message
                self._leader = self._server_or(message.leader, server)
                self._replied_at, self._replied_sent_at = self._process._clock(), exchange.sent_at
            elif server == exchange.server and exchange.redirect is None:
                exchange.redirect = message
            else:
                continue
            exchange.changed.set(None)


class _Exchange:
    """The state of a request in flight. ``server``, ``sent_at`` and ``redirect`` are those of its latest attempt."""

    __slots__ = ("changed", "redirect", "reply", "sent_at", "server")

    changed: Event[None]
    redirect: Redirect | None
    sent_at: float
    server: int

    def __init__(self) -> None:
        self.reply: Reply | None = None
