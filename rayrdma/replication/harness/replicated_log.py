"""The replicated log as a protocol for the simulator and for Ray: replicas, and clients that record their results.

The state is a single register. Each ``swap`` stores a new value and returns the old one, so the results chain all swaps
together. A swap that was lost, executed twice or reordered breaks the chain, which the checks detect.
"""

from __future__ import annotations

import zlib
from typing import Any, ClassVar

import msgspec

from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.tasks import Event, Shortfall, Signal
from rayrdma.replication.client.failover import Request
from rayrdma.replication.client.session import Session
from rayrdma.replication.consensus.entries import LogShape, MemorySet, Open
from rayrdma.replication.consensus.interface import REFUSE, UPGRADE, Call, Moment, StateMachine
from rayrdma.replication.consensus.log import Replica
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.replication.consensus.sessions import Forgotten, UnknownSession
from rayrdma.replication.consensus.waits import WaitCall, digest_of

REQUEST_NOTE, RESULT_NOTE, REFUSED, EXECUTED, DIVERGED = "asked", "told", "refused", "executed", "diverged"
"""The labels of the trace notes that the checks read.

A client notes each request (`REQUEST_NOTE`), and its result (`RESULT_NOTE`) or refusal (`REFUSED`). A replica notes
each command that it executes (`EXECUTED`), and that its state differs from the leader's (`DIVERGED`).
"""
READ, SWAP = "read", "swap"
FULL = b"full"
"""The result of a swap whose value would exceed the state's size limit."""
FAILING_UPGRADE_SUFFIX = b"!"
"""The suffix that makes an upgrade fail if its argument ends with it. It also stands for the resulting exception."""


class RegisterMachine(StateMachine):
    """A state machine that holds one register.

    Each upgrade toggles whether the value is stored reversed. A replica therefore returns wrong results if its version
    does not match its state or the other replicas' version.
    """

    def __init__(self, process: Process) -> None:
        self._process = process
        self._backwards = False
        self._stored = b""

    @property
    def value(self) -> bytes:
        """The register's value."""
        return self._stored[::-1] if self._backwards else self._stored

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        if method == READ:
            return self.value
        if method == REFUSE:
            return arguments
        self._process.note(EXECUTED, (arguments.decode(), moment.seed))
        old = self.value
        if method == UPGRADE:
            self._backwards = not self._backwards
            # An upgrade that failed its dry run must never be applied. If it is, make the replicas diverge.
            self._stored = (
                b"%d" % self._process.id if arguments.endswith(FAILING_UPGRADE_SUFFIX) else self._stored[::-1]
            )
        else:
            self._stored = arguments[::-1] if self._backwards else arguments
        return old

    def try_call(self, call: Call, max_bytes: int) -> int | bytes:
        method, arguments, _ = call
        return FULL if method == SWAP and len(arguments) > max(len(self._stored), max_bytes) else 0

    def try_upgrade(self, arguments: bytes, moment: Moment) -> int | bytes:
        if arguments.endswith(FAILING_UPGRADE_SUFFIX):
            return FAILING_UPGRADE_SUFFIX
        return _digest(not self._backwards, self._stored[::-1])

    def digest(self) -> int:
        return _digest(self._backwards, self._stored)

    def snapshot(self) -> bytes:
        return bytes([self._backwards]) + self._stored

    def restore(self, data: bytes) -> None:
        self._backwards, self._stored = bool(data[0]), data[1:]


def _digest(backwards: bool, kept: bytes) -> int:
    return zlib.crc32(kept, backwards)


class ReplicatedLog(Protocol):
    """One process of the test: a replica or, for the highest process ids, a client."""

    name = "replicated-log"
    messages: ClassVar[tuple[type[Record], ...]] = (ClientRequest, Response, Redirect)
    clients = 2
    goes_on = True
    shape: ClassVar[LogShape] = LogShape(
        ring=4, entry_bytes=320, chunks=8, chunk_bytes=320, digest_every=1, sessions=2, state_bytes=400, large_bytes=100
    )
    requests: ClassVar[int] = 6
    """The number of requests that each client sends."""
    waits: ClassVar[bool] = True
    """Whether clients may finish with blocking reads, which wait for the register to change."""

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.replicas = process.n - self.clients
        self.initial_memories = MemorySet(0, self.set_of_memories(0))  # the log's memories when this replica starts
        self.life = 0

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return cls.shape.regions(n)

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - cls.clients - 1, memories=(m - 1) // 2)

    async def propose(self, value: Value) -> None:
        """Run this process as a replica or as a client. A client writes values that start with ``value``."""
        if self.process.id >= self.replicas:
            await Client(self.process, self.replicas, str(value)).run(self.requests, self.waits)
            self.settled = True
            return
        self.register = RegisterMachine(self.process)
        self.replica = Replica(
            self.process,
            self.register,
            self.shape,
            self.initial_memories,
            clock=lambda: 0,
            diverged=lambda slot, before, calls: self.process.note(DIVERGED, slot),
            tell=self.announce_memories,
            life=self.life,
        )
        with self.process.nursery() as nursery:
            nursery.start(self.settle())
            await Server(self.process, self.replica).run()

    async def settle(self) -> None:
        """Mark this replica as settled at once. It serves forever, so the run must not wait for it to finish."""
        self.settled = True

    def set_of_memories(self, number: int) -> tuple[int, ...]:
        """Return the ids of the memories in the set with this number, counting from 0."""
        size = len(self.process.memories) // self.sets
        return tuple(range(number * size, (number + 1) * size))

    def announce_memories(self, memories: MemorySet) -> None:
        """Announce a new set of memories. This does nothing here, because only subclasses move the log."""


class PendingResponse(Event[Any]):
    """A response that a client is waiting for. If the run hangs, it reports whether a majority of memories is lost."""

    process: Process

    def waiting_for(self) -> str:
        memories = self.process.memories
        alive = sum(map(self.process.memory_answers, memories))
        if alive < majority(len(memories)):
            return Shortfall(f"needs {majority(len(memories))} of {len(memories)} memories, {alive} alive")
        return "an answer"


class Client:
    """A client that sends random requests, up to two at a time, and retries each until it gets a response."""

    LONG_VALUE_PROBABILITY = 0.1
    """The fraction of values that are padded so that their command spans several slots."""
    UPGRADE_PROBABILITY = 0.1
    """The fraction of commands that upgrade the register instead of swapping its value. About half of them fail."""
    RESPONSE_TIMEOUT_DELAYS = 20.0
    """The delays after which a request without a response is retried."""
    RETRY_BACKOFF_DELAYS = 2.0
    """The delays that a client backs off before each retry."""
    MAX_ATTEMPTS = 200
    """The number of attempts after which a client stops resending and blocks. All injected faults end long before."""

    def __init__(self, process: Process, replicas: int, name: str) -> None:
        self.process = process
        self.replicas = replicas
        self.name = name
        self._remaining_requests = 0
        self._pending: dict[int, tuple[Event[Any], Signal]] = {}
        self._last_request_number = 0
        self._session: Event[tuple[Session, int]] | None = None  # with the number of commands it is used for

    async def run(self, requests: int, waits: bool = False) -> None:
        """Send this many requests and wait for their results. With ``waits``, blocking reads may follow."""
        self._remaining_requests = requests
        with self.process.nursery() as listening:
            listening.start(self.listen())
            with self.process.nursery() as working:
                working.start(self.work())
                working.start(self.work())
                await working.first(2)
            # Finish with blocking reads in only half of the runs, because their extra requests can mask other bugs.
            if waits and self.process.rng.random() < 0.5:
                with self.process.nursery() as waiting:
                    seen = await self.read()
                    waiting.start(self.wait(seen))
                    waiting.start(self.wait(seen))
                    while not await self.swap():
                        pass
                    await waiting.first(2)

    async def listen(self) -> None:
        """Deliver the replicas' responses and redirects to the pending requests."""
        while True:
            _, message = await self.process.receive(Response, Redirect)
            answer, again = self._pending[message.number]
            if isinstance(message, Response):
                answer.set(message.answer)
            else:
                again.happens()

    async def work(self) -> None:
        """Send reads and swaps one at a time until the client's quota is used up."""
        while self._remaining_requests > 0:
            self._remaining_requests -= 1
            if self.process.rng.random() < 0.4:
                await self.read()
            else:
                await self.swap()

    async def read(self) -> bytes:
        """Read the register at a random replica."""
        number = self.note_request(READ)
        held: bytes = await self.send_request(number, ReadCall(READ, b""), self.random_replica())
        self.note_result(number, held)
        return held

    async def wait(self, seen: bytes) -> None:
        """Wait until the register differs from ``seen``, then either read it or swap it, chosen at random."""
        call = WaitCall(READ, b"", digest_of(seen), in_turn=True)
        if self.process.rng.random() < 0.5:
            number = self.note_request(READ)
            return self.note_result(number, await self.send_request(number, call))
        session = await self.open_session()
        value = f"{self.name}.{self._last_request_number + 1}"
        number, command = self.note_request(value), session.next_command(SWAP, value.encode())
        answer = await self.send_request(number, msgspec.structs.replace(call, command=command))
        if answer == FULL:
            self.process.note(REFUSED, number)
        elif not isinstance(answer, UnknownSession | Forgotten):
            self.note_result(number, answer)

    def random_replica(self) -> int:
        """Return a random replica, but none with a lower id than the leader's.

        An accurate failure detector nominates the first live replica, so those have crashed.
        """
        return self.process.rng.randrange(self.process.leader() % self.replicas, self.replicas)

    async def swap(self) -> bool:
        """Swap in a new value, or sometimes send an upgrade. Return whether the value was certainly changed."""
        if self._session is None:
            self._session = self.process.event()
            self._session.set((await self.open_session(), self.process.rng.choice((1, 2, 99))))
        opened = self._session
        session, max_commands = await opened
        value, draw = f"{self.name}.{self._last_request_number + 1}", self.process.rng.random()
        upgrades = draw > 1 - self.UPGRADE_PROBABILITY
        if draw < self.LONG_VALUE_PROBABILITY or draw > 1 - self.UPGRADE_PROBABILITY / 4:
            value = value.ljust(self.process.rng.randrange(250, 500), ".")
        if upgrades and self._last_request_number % 2:
            value += FAILING_UPGRADE_SUFFIX.decode()
        command = session.next_command(UPGRADE if upgrades else SWAP, value.encode())
        number = self.next() if upgrades else self.note_request(value)
        answer = await self.send_request(number, command)
        session.on_response(command, answer, repeated=True)
        if self._session is opened and (session.last >= max_commands or not session.id):
            self._session = None
        if answer == FULL:
            self.process.note(REFUSED, number)
        elif not upgrades and not isinstance(answer, UnknownSession | Forgotten):  # these two replies carry no result
            self.note_result(number, answer)
        return answer != FULL and not upgrades and not isinstance(answer, UnknownSession)

    async def open_session(self) -> Session:
        """Open a session."""
        nonce, session = self.next(), Session()
        session.open((await self.send_request(nonce, Open(f"{self.name}/{nonce}"))).session)
        return session

    def next(self) -> int:
        """Return a new request number."""
        self._last_request_number += 1
        return self._last_request_number

    def note_request(self, what: str) -> int:
        """Record the start of a request in the trace, and return its new request number."""
        number = self.next()
        self.process.note(REQUEST_NOTE, (number, what))
        return number

    def note_result(self, number: int, held: bytes) -> None:
        """Record a request's result in the trace: the register's value, or None for the initial empty value."""
        self.process.note(RESULT_NOTE, (number, held.decode() or None))

    async def send_request(self, number: int, request: Request, replica: int | None = None) -> Any:
        """Send a request until it gets a response, and return the result. Try ``replica`` first, if one is given."""
        answer, again = self._pending[number] = PendingResponse(self.process), self.process.signal()
        with self.process.nursery() as nursery:
            nursery.start(self.keep_resending(ClientRequest(number, request), replica, again))
            return await answer

    async def keep_resending(self, message: ClientRequest, replica: int | None, again: Signal) -> None:
        """Keep resending a request. Only the first attempt goes to ``replica``, since a follower's read may block."""
        process = self.process
        for _ in range(self.MAX_ATTEMPTS):
            leader = process.leader()
            process.send(leader % self.replicas if replica is None else replica, message)
            replica = None
            # Blocking reads have no timeout, because a retry would hide the bug of a forgotten waiter.
            late = [] if isinstance(message.request, WaitCall) else [process.sleep(self.RESPONSE_TIMEOUT_DELAYS)]
            await process.first(1, [*late, process.deposed(leader), again.next()])
            await process.sleep(self.RETRY_BACKOFF_DELAYS)
