"""The log as a protocol that both engines run: replicas, and clients that ask and check what they are told.

The state is one register. Each ``swap`` puts another value there and returns the old one, so that the answers chain all
of them together: one that was lost, carried out twice or in the wrong order shows.
"""

from __future__ import annotations

import zlib
from typing import Any, ClassVar

import msgspec

from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.tasks import Event, Signal
from rayrdma.replication.consensus.entries import Command, Configure, LogShape, MemorySet, Open
from rayrdma.replication.consensus.interface import REFUSE, UPGRADE, Call, Moment, StateMachine
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.replication.consensus.sessions import Forgotten, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall, digest_of

ASKED, TOLD, REFUSED, EXECUTED, DIVERGED = "asked", "told", "refused", "executed", "diverged"
"""What clients note for the checks, a request, its answer, or that it was refused; and replicas, a swap, and that their
state is wrong."""
READ, SWAP = "read", "swap"
FULL = b"full"
"""The answer to a swap that the register has no room for."""
FAILS = b"!"
"""The end of an upgrade that raises an exception, and that exception."""


class RegisterMachine(StateMachine):
    """The state.

    Every other version of it keeps the value backwards. So a replica that has another version than its state, or than
    the others have, gives wrong answers.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._backwards = False
        self._kept = b""

    @property
    def value(self) -> bytes:
        """What the register holds."""
        return self._kept[::-1] if self._backwards else self._kept

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if method == READ:
            return self.value
        if method == REFUSE:
            return arguments
        self._process.note(EXECUTED, (arguments.decode(), moment.seed))
        old = self.value
        if method == UPGRADE:
            self._backwards = not self._backwards
            # Nobody should come to one that has failed at the leader: it may do anything.
            self._kept = b"%d" % self._process.id if arguments.endswith(FAILS) else self._kept[::-1]
        else:
            self._kept = arguments[::-1] if self._backwards else arguments
        return old

    def try_call(self, call: Call, max_bytes: int) -> int | bytes:
        method, arguments, _ = call
        return FULL if method == SWAP and len(arguments) > max(len(self._kept), max_bytes) else 0

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        if arguments.endswith(FAILS):
            return FAILS
        return _digest(not self._backwards, self._kept[::-1])

    def digest(self) -> int:
        return _digest(self._backwards, self._kept)

    def snapshot(self) -> bytes:
        return bytes([self._backwards]) + self._kept

    def restore(self, data: bytes) -> None:
        self._backwards, self._kept = bool(data[0]), data[1:]


def _digest(backwards: bool, kept: bytes) -> int:
    return zlib.crc32(kept, backwards)


class ReplicatedLog(Protocol):
    """One process of the log, or one of its clients: these are the last ones."""

    name = "replicated-log"
    messages: ClassVar[tuple[type[Record], ...]] = (ClientRequest, Response, Redirect)
    clients = 2
    goes_on = True
    shape: ClassVar[LogShape] = LogShape(
        ring=4, entry_bytes=320, chunks=8, chunk_bytes=320, digest_every=1, sessions=2, state_bytes=400, large_bytes=100
    )
    requests: ClassVar[int] = 6
    """Of each client."""
    waits: ClassVar[bool] = True
    """Whether clients may wait for a change in the end."""

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.replicas = process.n - self.clients
        self.present = MemorySet(0, self.set_of_memories(0))  # that the log is on as this replica begins
        self.life = 0

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.shape.regions(n)

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - cls.clients - 1, memories=(m - 1) // 2)

    async def propose(self, value: Value) -> None:
        """A replica proposes what clients ask for; a client asks for values that begin with ``value``."""
        if self.process.id >= self.replicas:
            await Client(self.process, self.replicas, str(value)).run(self.requests, self.waits)
            self.settled = True
            return
        self.register = RegisterMachine(self.process)
        self.replica = Replica(
            self.process,
            self.register,
            self.shape,
            self.present,
            clock=lambda: 0,
            diverged=lambda slot, before, calls: self.process.note(DIVERGED, slot),
            tell=self.tell,
            life=self.life,
        )
        with self.process.nursery() as nursery:
            nursery.start(self.settle())
            await Server(self.process, self.replica).run()

    async def settle(self) -> None:
        """It serves for ever, so nobody waits for its end."""
        self.settled = True

    def set_of_memories(self, number: int) -> tuple[int, ...]:
        """The memories of one set."""
        size = len(self.process.memories) // self.sets
        return tuple(range(number * size, (number + 1) * size))

    def tell(self, memories: MemorySet) -> None:
        """The log has settled on other memories. It does not happen here."""


class AwaitedAnswer(Event[Any]):
    """An answer that a client waits for."""

    process: Process

    def waiting_for(self) -> str:
        memories = self.process.memories
        alive = sum(map(self.process.memory_answers, memories))
        if alive < majority(len(memories)):
            return f"needs {majority(len(memories))} of {len(memories)} memories, {alive} alive"
        return "an answer"


class Client:
    """Asks for so many things, up to two at a time, and repeats each until it is answered."""

    LONG = 0.1
    """So many of the values take more than one slot."""
    UPGRADES = 0.1
    """So many commands change the version of the register instead of its value; every other one of them fails."""
    WAIT, PAUSE = 20.0, 2.0
    TRIES = 200
    """It waits in vain for ever after so many. By then everything has long been quiet."""

    def __init__(self, process: Process, replicas: int, name: str) -> None:
        self.process = process
        self.replicas = replicas
        self.name = name
        self._left = 0
        self._asking: dict[int, tuple[Event[Any], Signal]] = {}
        self._asked = 0
        self._session: Event[ClientSession] | None = None

    async def run(self, requests: int, waits: bool = False) -> None:
        """Ask for so many things, and perhaps wait for a change; return once all is answered."""
        self._left = requests
        with self.process.nursery() as listening:
            listening.start(self.listen())
            with self.process.nursery() as working:
                working.start(self.work())
                working.start(self.work())
                await working.first(2)
            if waits and self.process.rng.random() < 0.5:  # else other mistakes show, which what follows would hide
                with self.process.nursery() as waiting:
                    seen = await self.read()
                    waiting.start(self.wait(seen))
                    waiting.start(self.wait(seen))
                    while not await self.swap():
                        pass
                    await waiting.first(2)

    async def listen(self) -> None:
        """Take in what replicas say."""
        while True:
            _, message = await self.process.receive(Response, Redirect)
            answer, again = self._asking[message.number]
            if isinstance(message, Response):
                answer.set(message.answer)
            else:
                again.happens()

    async def work(self) -> None:
        """One request after the other."""
        while self._left > 0:
            self._left -= 1
            if self.process.rng.random() < 0.4:
                await self.read()
            else:
                await self.swap()

    async def read(self) -> bytes:
        """Read the register, at any replica."""
        number = self.note(READ)
        held: bytes = await self.ask(number, ReadCall(READ, b""), self.anyone())
        self.told(number, held)
        return held

    async def wait(self, seen: bytes) -> None:
        """Wait in turn until the register holds something else: to hear of that, or to put another value there."""
        call = WaitCall(READ, b"", digest_of(seen), in_turn=True)
        if self.process.rng.random() < 0.5:
            number = self.note(READ)
            return self.told(number, await self.ask(number, call))
        nonce = self.next()
        opened = await self.ask(nonce, Open(f"{self.name}/{nonce}"))
        value = f"{self.name}.{self._asked + 1}"
        number, command = self.note(value), ClientSession(opened.session, 1).next(value, SWAP)
        answer = await self.ask(number, msgspec.structs.replace(call, command=command))
        if answer == FULL:
            self.process.note(REFUSED, number)
        elif not isinstance(answer, UnknownSession | Forgotten):
            self.told(number, answer)

    def anyone(self) -> int:
        """A replica that may be up: Omega names the first of them, if it is accurate."""
        return self.process.rng.randrange(self.process.leader() % self.replicas, self.replicas)

    async def swap(self) -> bool:
        """Put another value into the register: whether that was surely done."""
        if self._session is None:
            self._session = self.process.event()
            nonce = self.next()
            opened = await self.ask(nonce, Open(f"{self.name}/{nonce}"))
            self._session.set(ClientSession(opened.session, self.process.rng.choice((1, 2, 99))))
        session = await self._session
        value, draw = f"{self.name}.{self._asked + 1}", self.process.rng.random()
        upgrades = draw > 1 - self.UPGRADES
        if draw < self.LONG or draw > 1 - self.UPGRADES / 4:
            value = value.ljust(self.process.rng.randrange(250, 500), ".")
        if upgrades and self._asked % 2:
            value += FAILS.decode()
        command = session.next(value, UPGRADE if upgrades else SWAP)
        number = self.next() if upgrades else self.note(value)
        answer = await self.ask(number, command)
        session.open.remove(command.number)
        over = session.last >= session.life or isinstance(answer, UnknownSession)
        if over and self._session is not None and self._session.done and self._session.value is session:
            self._session = None
        if answer == FULL:
            self.process.note(REFUSED, number)
        elif not upgrades and not isinstance(answer, UnknownSession | Forgotten):  # else it is lost, if there was one
            self.told(number, answer)
        return answer != FULL and not upgrades and not isinstance(answer, UnknownSession)

    def next(self) -> int:
        """The number of a request."""
        self._asked += 1
        return self._asked

    def note(self, what: str) -> int:
        """Note what is asked for now."""
        number = self.next()
        self.process.note(ASKED, (number, what))
        return number

    def told(self, number: int, held: bytes) -> None:
        """Note what a request was answered: what the register held, nothing at first."""
        self.process.note(TOLD, (number, held.decode() or None))

    async def ask(
        self, number: int, request: Open | Command | Configure | ReadCall | WaitCall, replica: int | None = None
    ) -> Any:
        """Send a request again and again until it is answered, at first to this replica, or to the leader."""
        answer, again = self._asking[number] = AwaitedAnswer(self.process), self.process.signal()
        with self.process.nursery() as nursery:
            nursery.start(self.repeat(ClientRequest(number, request), replica, again))
            return await answer

    async def repeat(self, ask: ClientRequest, replica: int | None, again: Signal) -> None:
        """Whoever follows can answer a read, too; but if that takes long, it goes to the leader."""
        process = self.process
        for _ in range(self.TRIES):
            leader = process.leader()
            process.send(leader % self.replicas if replica is None else replica, ask)
            replica = None
            # Who waits is told, however long it takes: else this would hide that somebody was forgotten.
            late = [] if isinstance(ask.request, WaitCall) else [process.sleep(self.WAIT)]
            await process.first(1, [*late, process.deposed(leader), again.next()])
            await process.sleep(self.PAUSE)


class ClientSession:
    """A session, as its client knows it."""

    def __init__(self, name: int, life: int) -> None:
        self.name = name
        self.life = life  # after so many commands the client opens another one
        self.last = 0
        self.open: list[int] = []

    def next(self, value: str, method: str) -> Command:
        """The next command."""
        self.last += 1
        self.open.append(self.last)
        return Command(self.name, self.last, min(self.open), method, value.encode())
