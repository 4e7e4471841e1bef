"""A test protocol that moves the replicated log to other memories while clients send requests.

Each memory holds one copy of the log. The memories are divided into equal *sets*, and the log lives on one set at a
time. Replicas may start late, or lose their state and restart. The last process is the operator: it moves the log from
one set to the next, keeps a directory of the log's current set, and releases the old memories.
"""

from __future__ import annotations

from rayrdma.framework.core.client.pipeline import Call
from rayrdma.framework.core.consensus.entries import Configure, MemorySet
from rayrdma.framework.core.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.laboratory.log_harness.replicated_log import Client, Driver, ReplicatedLog
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures
from rayrdma.model.regions import Record, Value

MAX_RANDOM_WAIT_DELAYS = 200
"""The upper bound, in delays, of the random wait before a late start, a restart or a move."""


class Named(Record, frozen=True):
    """An announcement of the log's memories. A replica sends it to the directory, which forwards it to all replicas."""

    memories: MemorySet


class LookUp(Record, frozen=True):
    """A starting replica's request to the directory for the log's current memories."""


class Begin(Record, frozen=True):
    """The directory's response to `LookUp`: the log's current memories, and the replica's incarnation number."""

    memories: MemorySet
    life: int


class MovingLog(ReplicatedLog):
    """One process of the reconfiguration test: a replica, a client or the operator."""

    name = "moving-log"
    messages = (ClientRequest, Response, Redirect, Named, LookUp, Begin)
    clients = 3
    sets = 3
    waits = False  # no blocking reads, because a replica that restarts forgets its waiters

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        """Return the tolerated failures. Only a minority of one set may crash, since all crashes may hit that set."""
        return Failures(processes=n - cls.clients - 1, memories=(m // cls.sets - 1) // 2)

    @property
    def directory(self) -> int:
        """The id of the operator's process, which keeps the directory."""
        return self.process.n - 1

    async def propose(self, value: Value) -> None:
        process = self.process
        if process.id == self.directory:
            return await Operator(process, self).operate()
        if process.id >= self.replicas:
            return await super().propose(value)
        if process.id == self.replicas - 1 and process.rng.random() < 0.5:
            await process.sleep(process.rng.randrange(MAX_RANDOM_WAIT_DELAYS))
        dies = process.rng.random() < 0.3
        while True:
            process.send(self.directory, LookUp())
            _, begin = await process.receive(Begin)
            self.initial_memories, self.life = begin.memories, begin.life
            with process.nursery() as life:
                life.start(super().propose(value))
                life.start(self.listen())
                await (process.sleep(process.rng.randrange(MAX_RANDOM_WAIT_DELAYS)) if dies else process.event())
            dies = False

    async def listen(self) -> None:
        """Pass the directory's announcements to the replica."""
        while True:
            _, named = await self.process.receive(Named)
            self.replica.learn_memories(named.memories)

    async def settle(self) -> None:
        """Wait until this replica reaches the last set of memories. A run ends only when all live replicas have."""
        while self.replica.state.sessions.memories.memories != self.set_of_memories(self.sets - 1):
            await self.replica.state.advanced.next()
        self.settled = True

    def announce_memories(self, memories: MemorySet) -> None:
        self.process.send(self.directory, Named(memories))


class Operator(Client):
    """The client that moves the log, and keeps the directory of its current memories."""

    def __init__(self, process: Process, log: MovingLog) -> None:
        super().__init__(process, log.replicas, "operator")
        self._log = log
        self._present = MemorySet(0, log.set_of_memories(0))
        self._memories_announced = process.signal()

    async def operate(self) -> None:
        """Move the log through all sets of memories, releasing each old set once its successor has been announced."""
        process = self.process
        with process.nursery() as nursery:
            nursery.start(self.listen())
            nursery.start(self.serve_directory())
            for number in range(1, self._log.sets):
                await process.sleep(process.rng.randrange(MAX_RANDOM_WAIT_DELAYS // 2))
                old = self._present
                moved = await self.move(Configure(old.base, self._log.set_of_memories(number)))
                while self._present.base < moved.base:
                    await self._memories_announced.next()
                for memory in old.memories:
                    process.release(memory)
            self._log.settled = True
            await process.event()  # keep serving the directory for replicas that start later

    async def move(self, request: Configure) -> MemorySet:
        """Relay a reconfiguration to the leader, and return the log's memories after it."""
        driver, call = Driver(self), Call(is_relayed=True)
        driver.pipeline.adopt(call, ClientRequest(next(self.numbers), request))
        driver.pipeline.on_connect(0.0)
        moved: MemorySet = await driver.response_to(call)
        return moved

    async def serve_directory(self) -> None:
        """Serve the directory. Announcements may arrive out of order, so those of older sets are ignored."""
        started: set[int] = set()
        lives = 0
        while True:
            replica, message = await self.process.receive(Named, LookUp)
            if isinstance(message, LookUp):
                lives += replica in started
                self.process.send(replica, Begin(self._present, lives if replica in started else 0))
                started.add(replica)
            elif message.memories.base > self._present.base:
                self._present = message.memories
                self._memories_announced.happens()
                for other in range(self.replicas):
                    self.process.send(other, Named(self._present))
