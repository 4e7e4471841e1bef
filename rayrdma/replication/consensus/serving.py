"""A replica that answers whoever asks. It does not matter where they are, or whether it has heard of them before."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from rayrdma.model.process import Process
from rayrdma.model.regions import Record
from rayrdma.replication.consensus.entries import Command, Configure, MemorySet, Open
from rayrdma.replication.consensus.expiry import CHECK_TTL, check_ttl
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.sessions import AskAgain, Forgotten, Opened, RequestRefused, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall, Waits
from rayrdma.replication.serde.values import dump, load

READ_AGAIN = "read again"
"""Noted by a replica whose log moved to other memories while it read, so that it had to read there, too."""
LOG_TIME = "log time"
"""A read that returns the present log time in nanoseconds."""
CLOCK_READS = LOG_TIME, CHECK_TTL
"""Reads that depend on the leader's clock. They do not reach the state machine."""
TIDY = 256
"""After so many reads, those that are over are let go."""


# Its tag, as those below, is the name that replay files of released versions have for it.
class ReadCall(Record, frozen=True, tag="Look"):
    """A call of a method that changes nothing. It does not enter the log, and needs no session.

    Attributes:
        stale: whether the state that the replica has by now will do.
    """

    method: str
    arguments: bytes
    stale: bool = False


class ClientRequest(Record, frozen=True, tag="Ask"):
    """A request, with a number of whoever asks; 0: it is only told if this replica does not lead."""

    number: int
    request: Open | Command | Configure | ReadCall | WaitCall


class Response(Record, frozen=True, tag="Told"):
    """The answer to a request; None: who waits has to ask again, for there is no other answer yet."""

    number: int
    answer: Opened | UnknownSession | Forgotten | RequestRefused | MemorySet | bytes | None


class Redirect(Record, frozen=True, tag="Again"):
    """Ask again.

    Attributes:
        leader: whom, as far as this replica knows.
        early: what was asked came before the command that it follows.
    """

    number: int
    leader: int
    early: bool = False


class Server:
    """Serves one replica to whoever asks.

    Args:
        longest: in delays, or ms, that somebody waits before he has to ask again; 0: for ever, if nobody can leave.
        listens: whether a client would take an answer now.
    """

    def __init__(
        self,
        process: Process,
        replica: Replica,
        longest: float = 0,
        listens: Callable[[int], bool] = lambda client: True,
    ) -> None:
        self._process = process
        self._replica = replica
        self._longest = longest
        self._waits = Waits(process, replica, self._tell, listens)
        self._reads = 0
        self._gathers = False  # whether commands may wait for others that have come with them

    async def run(self) -> None:
        """Run the replica, and answer. For ever."""
        process = self._process
        with process.nursery() as self._nursery:
            self._nursery.start(self._replica.run())
            self._nursery.start(self._waits.run())
            if self._longest:
                self._nursery.start(self._waits.let_go(self._longest))
            while True:
                client, ask = await process.receive(ClientRequest)
                self.take(client, ask, process.has_message(ClientRequest))

    def take(self, client: int, ask: ClientRequest, more: bool) -> None:
        """Begin to answer a request. With ``more`` another one follows at once, and both are decided together."""
        if isinstance(ask.request, (ReadCall, WaitCall)):
            if self._gathers:  # who asks for several things at once reads what he wrote before
                self._replica.propose()
            self._nursery.start(self._look(client, ask.number, ask.request))
            self._reads += 1
            if self._reads % TIDY == 0:
                self._nursery.tidy()
            return
        self._gathers = more
        if ask.number or not self._replica.requests.waits(ask.request):
            self._replica.ask(ask.request, partial(self._tell, client, ask.number), more)
        elif not more:  # somebody waits for the answer: who is not told must not take his place
            self._replica.propose()

    def _tell(self, client: int, number: int, answer: Any) -> None:
        if isinstance(answer, AskAgain):
            self._process.send(client, Redirect(number, self._process.leader(), answer.early))
        elif number:
            self._process.send(client, Response(number, answer))

    async def _look(self, client: int, number: int, look: ReadCall | WaitCall) -> None:
        process, replica = self._process, self._replica
        memories = replica.state.sessions.memories
        if isinstance(look, WaitCall):  # who only follows hears late of what changes
            confirmed = replica.leader is not None and await replica.read()
        else:
            confirmed = (look.stale and replica.state.applied > 0) or await replica.read()
        if not confirmed or not (replica.leader or replica.state.sessions.reads_anywhere(look.method)):
            return process.send(client, Redirect(number, process.leader()))
        if replica.state.sessions.memories != memories:
            process.note(READ_AGAIN, number)
        if isinstance(look, WaitCall):
            return self._waits.add(client, number, look)
        if look.method in CLOCK_READS:
            return await self._read_clock(client, number, look)
        process.send(client, Response(number, replica.state.sessions.read(look.method, look.arguments)))

    async def _read_clock(self, client: int, number: int, read: ReadCall) -> None:
        process, replica = self._process, self._replica
        if replica.leader is None:
            return process.send(client, Redirect(number, process.leader()))
        result = replica.state.now() if read.method == LOG_TIME else await check_ttl(replica, *load(read.arguments)[0])
        process.send(client, Response(number, dump(result, "the answer")))
