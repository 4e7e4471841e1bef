"""The replicated log as a protocol for the simulator and for Ray: replicas, and clients that record their results.

The state is a single register. Each ``swap`` stores a new value and returns the old one, so the results chain all swaps
together. A swap that was lost, executed twice or reordered breaks the chain, which the checks detect.
"""

from __future__ import annotations

import zlib
from functools import partial
from itertools import count
from typing import Any, ClassVar

from msgspec.structs import replace

from rayrdma.framework.core.client.failover import Failover
from rayrdma.framework.core.client.pipeline import Call, Pipeline
from rayrdma.framework.core.client.session import AbandonedCommands, Session
from rayrdma.framework.core.consensus.entries import Batch, Command, CommandPart, LogShape, MemorySet, Request
from rayrdma.framework.core.consensus.interface import REFUSE, UPGRADE, Moment, StateMachine
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.serving import ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.framework.core.consensus.sessions import Sessions, replaced
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Record, Region, Value
from rayrdma.model.tasks import Event, Shortfall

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


class RegisterSessions(Sessions):
    """Sessions whose leader refuses a swap if its value would exceed the state's size limit."""

    def prepare(self, slot: int, batch: Batch, limit: int) -> tuple[Batch, list[Any] | None]:
        requests = tuple(self._refuse_if_large(request, limit) for request in batch.requests)
        return super().prepare(slot, replace(batch, requests=requests), limit)

    def fail_assertion(self, violation: str) -> None:
        """Continue. The laboratory breaks the log's assumptions on purpose, and its checks judge the finished run."""

    def _refuse_if_large(self, request: Request, limit: int) -> Request:
        if isinstance(request, Command | CommandPart) and (call := self.call_to_execute(request)) is not None:
            return replaced(request, REFUSE, FULL) if call[0] == SWAP and len(call[1]) > limit else request
        return request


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
    keeps_log: ClassVar[bool] = True
    """The checks of the clients read their notes, so a run on Ray records those even without a trace."""
    poll_interval_s: ClassVar[float] = 0.001
    """How often the replicas poll the memories on Ray. They never stop, so they must leave the CPU to others."""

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
            diverged=lambda slot: self.process.note(DIVERGED, slot),
            tell=self.announce_memories,
            life=self.life,
            new_sessions=RegisterSessions,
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


class Driver:
    """The laboratory's driver of a `Pipeline`, with a session of its own.

    Processes have no clock, so Omega names the leader and timeouts are fixed. Only the first attempt goes to
    ``replica``, if one is given, because a follower's read may block.
    """

    RESPONSE_TIMEOUT_DELAYS, RETRY_BACKOFF_DELAYS = 20.0, 2.0
    MAX_ATTEMPTS = 200
    """The number of attempts after which a driver stops resending. All injected faults end long before."""

    def __init__(self, client: Client, replica: int | None = None) -> None:
        self._client, self._process, self._replica = client, client.process, replica
        self.session = Session()
        self.pipeline = Pipeline(Failover(0), self.session, AbandonedCommands(), client.numbers, client.unique_name)
        self._progress: Event[bool] | None = None  # set to False by a redirect; None while the driver is idle

    async def call(self, call: Call) -> Any:
        """Submit a call, and return its response."""
        self.pipeline.submit(call, 0.0)
        return await self.response_to(call)

    def response_to(self, call: Call) -> PendingResponse:
        """Drive the pipeline, which has accepted ``call``, and return the call's future response."""
        response = PendingResponse(self._process)
        call.on_response = response.set
        if self._progress is None:
            self._client.drivers.tidy()
            self._client.drivers.start(self._run())
        else:
            self._progress.set(True)
        return response

    def on_reply(self, reply: Response | Redirect) -> None:
        """Pass a reply to the pipeline."""
        if self._progress is not None:
            self._progress.set(self.pipeline.on_reply(reply, 0.0) is None)

    async def _run(self) -> None:
        process, pipeline, attempts = self._process, self.pipeline, 0
        while pipeline.is_active:
            leader, self._progress = process.leader(), process.event()
            sends = attempts < self.MAX_ATTEMPTS and pipeline.flush(partial(self._send, leader % self._client.replicas))
            # Blocking reads have no timeout, because a retry would hide the bug of a forgotten waiter.
            times_out = sends and type(pipeline.oldest) is not WaitCall
            late = [process.sleep(self.RESPONSE_TIMEOUT_DELAYS)] if times_out else []
            (progressed,) = await process.first(1, [*late, process.deposed(leader), self._progress])
            attempts = 0 if progressed else attempts + 1
            if not progressed:
                self._replica = None
                await process.sleep(self.RETRY_BACKOFF_DELAYS)
                pipeline.on_connect(0.0)
        self._progress = None

    def _send(self, leader: int, message: ClientRequest) -> bool:
        self._client.senders[message.number] = self
        self._process.send(leader if self._replica is None else self._replica, message)
        return True


class Client:
    """A client that makes random calls, up to two at a time, and records their results. `listen` must be running."""

    LONG_VALUE_PROBABILITY = 0.1
    """The fraction of values that are padded so that their command spans several slots."""
    UPGRADE_PROBABILITY = 0.1
    """The fraction of commands that upgrade the register instead of swapping its value. About half of them fail."""

    def __init__(self, process: Process, replicas: int, name: str) -> None:
        self.process, self.replicas, self.name = process, replicas, name
        self.numbers = count(1)
        self.senders: dict[int, Driver | None] = {}  # by request number; None after the response
        self._remaining_requests = 0
        self._writer: tuple[Driver, int] | None = None  # with the number of commands that its session is used for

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
                    seen = await self.read(self.random_replica())
                    waiting.start(self.wait(seen))
                    waiting.start(self.wait(seen))
                    while not await self.swap():
                        pass
                    await waiting.first(2)

    async def listen(self) -> None:
        """Host the drivers' tasks, and deliver each reply to the driver that sent the request."""
        with self.process.nursery() as self.drivers:
            while True:
                _, reply = await self.process.receive(Response, Redirect)
                if (driver := self.senders[reply.number]) is not None:
                    self.senders[reply.number] = driver if isinstance(reply, Redirect) else None
                    driver.on_reply(reply)

    async def work(self) -> None:
        """Send reads and swaps one at a time until the client's quota is used up."""
        while self._remaining_requests > 0:
            self._remaining_requests -= 1
            await (self.read(self.random_replica()) if self.process.rng.random() < 0.4 else self.swap())

    async def read(self, replica: int) -> Any:
        """Read the register at a replica."""
        return await self.record(Driver(self, replica), Call(read=ReadCall(READ, b"")))

    async def wait(self, seen: bytes) -> None:
        """Wait until the register differs from ``seen``, then either read it or swap it, chosen at random."""
        event, reads = WaitCall(READ, b"", digest_of(seen), in_turn=True), self.process.rng.random() < 0.5
        call = Call(read=event) if reads else Call(SWAP, self.unique_name().encode(), event=event)
        await self.record(Driver(self), call)

    def random_replica(self) -> int:
        """Return a random replica from the leader on. If Omega is accurate, those with lower ids have crashed."""
        return self.process.rng.randrange(self.process.leader() % self.replicas, self.replicas)

    async def swap(self) -> bool:
        """Swap in a new value, or sometimes send an upgrade. Return whether the value was certainly changed."""
        rng = self.process.rng
        driver, max_commands = writer = self._writer = self._writer or (Driver(self), rng.choice((1, 2, 99)))
        value, draw = self.unique_name().encode(), rng.random()
        upgrades = draw > 1 - self.UPGRADE_PROBABILITY
        if draw < self.LONG_VALUE_PROBABILITY or draw > 1 - self.UPGRADE_PROBABILITY / 4:
            value = value.ljust(rng.randrange(250, 500), b".")
        if upgrades and rng.random() < 0.5:
            value += FAILING_UPGRADE_SUFFIX
        answer = await (driver.call(Call(UPGRADE, value)) if upgrades else self.record(driver, Call(SWAP, value)))
        if self._writer is writer and driver.session.last >= max_commands:
            self._writer = None
        return not upgrades and isinstance(answer, bytes) and answer != FULL

    async def record(self, driver: Driver, call: Call) -> Any:
        """Make a read or a swap, note its start and its outcome in the trace, and return its response."""
        number = next(self.numbers)
        self.process.note(REQUEST_NOTE, (number, call.arguments.decode() or READ))
        answer = await driver.call(call)
        if answer == FULL:
            self.process.note(REFUSED, number)
        elif isinstance(answer, bytes):  # otherwise the outcome is unknown
            self.process.note(RESULT_NOTE, (number, answer.decode() or None))
        return answer

    def unique_name(self) -> str:
        """Return a new string for a value or a nonce."""
        return f"{self.name}.{next(self.numbers)}"
