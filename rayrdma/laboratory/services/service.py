"""The `Service` base class: a protocol whose author writes only the servers."""

from __future__ import annotations

import inspect
from abc import abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any, ClassVar

from rayrdma.laboratory.checks.observation import Check
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value
from rayrdma.model.source_location import caller_location

from .check import linearizability
from .client import Client
from .load import Load, prepare_load
from .messages import Redirect, Reply, Request
from .performance import performance


class Service(Load, Protocol):
    """A replicated key-value service. Subclass it and write `serve`; the laboratory supplies the clients.

    Each server receives `Request` messages, and answers them with `reply` or `redirect`. Every run is checked for
    linearizability, and reports its throughput, latency and longest outage. The ``messages``, ``problem`` and
    ``metrics`` of a subclass add to those of this class.

    The class attributes ``clients``, ``rate``, ``sessions``, ``requests``, ``keys``, ``reads``, ``swaps``,
    ``value_bytes`` and ``retry`` describe the load.
    """

    messages: ClassVar[tuple[type[Record], ...]] = (Request, Reply, Redirect)
    problem: ClassVar[Sequence[Check]] = (linearizability,)
    metrics: ClassVar[Sequence[Callable[[Any], Any]]] = (performance,)
    decides = False
    goes_on = True
    _ends_with_clients = True

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        if cls.propose is not Service.propose:
            raise UsageError(f"{cls.__qualname__}.propose would replace the clients; write 'async def serve(self)'")
        if not inspect.iscoroutinefunction(cls.serve):
            raise UsageError(f"{cls.__qualname__}.serve must be a coroutine; write 'async def serve(self)'")
        prepare_load(cls)
        for name in "messages", "problem", "metrics":
            own, supplied = getattr(cls, name), getattr(Service, name)
            if isinstance(own, Iterable):  # any other value is refused before a run, as for every protocol
                setattr(cls, name, (*supplied, *(each for each in own if each not in supplied)))

    @property
    def servers(self) -> range:
        """The ids of the servers. ``process.n`` and ``process.broadcast`` also include the clients."""
        return range(self.process.n - self.clients)

    @abstractmethod
    async def serve(self) -> None:
        """Run one server, usually for ever. After a restart, this is called again on a new object."""

    def reply(self, request: Request, result: str | None, leader: int | None = None) -> None:
        """Send a request's result to its client, which sends its next requests to ``leader``, or to this server."""
        self.process.send(request.client, Reply(request.number, result, self._server(leader)))

    def redirect(self, request: Request, leader: int | None = None) -> None:
        """Tell a request's client to retry at ``leader``, or at the next server if the leader is unknown."""
        self.process.send(request.client, Redirect(request.number, self._server(leader)))

    def _server(self, leader: int | None) -> int | None:
        if leader is None:
            return None
        if leader not in range(self.process.n):
            raise ProtocolError(
                f"p{self.process.id} redirects to {leader!r}; pass a server's id, or None ({caller_location()})"
            )
        return leader if leader in self.servers else None  # Omega names a client while all servers are down

    async def propose(self, value: Value) -> None:
        """Run a server or a client, depending on the process's id."""
        if self.process.id in self.servers:
            self.settled = True  # the round waits only for the clients
            await self.serve()
        else:
            await Client(self.process, type(self), len(self.servers)).run()
