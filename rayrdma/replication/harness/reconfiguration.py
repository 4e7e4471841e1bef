"""The log as it moves to other memories while clients ask. Replicas start late, or lose their state and come back.

The last process is the operator: it has the log move from one set of memories to the next, keeps a directory of where
it is, and lets the old memories go.
"""

from __future__ import annotations

from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures
from rayrdma.model.regions import Record, Value
from rayrdma.replication.consensus.entries import Configure, MemorySet
from rayrdma.replication.consensus.serving import ClientRequest, Redirect, Response
from rayrdma.replication.harness.replicated_log import Client, ReplicatedLog

LATEST = 200
"""The latest time at which anything here begins by itself."""


class Named(Record, frozen=True):
    """Where the log is: from a replica to the directory, and from there to all."""

    memories: MemorySet


class LookUp(Record, frozen=True):
    """From a replica that starts: where is the log?"""


class Begin(Record, frozen=True):
    """The answer: there, and with this life."""

    memories: MemorySet
    life: int


class MovingLog(ReplicatedLog):
    """One process of it."""

    name = "moving-log"
    messages = (ClientRequest, Response, Redirect, Named, LookUp, Begin)
    clients = 3
    sets = 3
    waits = False  # a replica that has lost its state does not know who waits there

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        """Of memories a minority of each set, which is the same as of one: anybody may be in any of them."""
        return Failures(processes=n - cls.clients - 1, memories=(m // cls.sets - 1) // 2)

    @property
    def directory(self) -> int:
        """The operator's process."""
        return self.process.n - 1

    async def propose(self, value: Value) -> None:
        process = self.process
        if process.id == self.directory:
            return await Operator(process, self).operate()
        if process.id >= self.replicas:
            return await super().propose(value)
        if process.id == self.replicas - 1 and process.rng.random() < 0.5:
            await process.sleep(process.rng.randrange(LATEST))
        dies = process.rng.random() < 0.3
        while True:
            process.send(self.directory, LookUp())
            _, begin = await process.receive(Begin)
            self.present, self.life = begin.memories, begin.life
            with process.nursery() as life:
                life.start(super().propose(value))
                life.start(self.listen())
                await (process.sleep(process.rng.randrange(LATEST)) if dies else process.event())
            dies = False

    async def listen(self) -> None:
        """Hear where the log is."""
        while True:
            _, named = await self.process.receive(Named)
            self.replica.hear(named.memories)

    async def settle(self) -> None:
        """Every replica that is up has to find the last memories, wherever the others left it."""
        while self.replica.state.sessions.memories.memories != self.set_of_memories(self.sets - 1):
            await self.replica.state.advanced.next()
        self.settled = True

    def tell(self, memories: MemorySet) -> None:
        self.process.send(self.directory, Named(memories))


class Operator(Client):
    """Has the log move, and says where it is."""

    def __init__(self, process: Process, log: MovingLog) -> None:
        super().__init__(process, log.replicas, "operator")
        self._log = log
        self._present = MemorySet(0, log.set_of_memories(0))
        self._named = process.signal()

    async def operate(self) -> None:
        """Use all sets of memories, one after the other."""
        process = self.process
        with process.nursery() as nursery:
            nursery.start(self.listen())
            nursery.start(self.answer())
            for number in range(1, self._log.sets):
                await process.sleep(process.rng.randrange(LATEST // 2))
                old = self._present
                moved = await self.ask(self.next(), Configure(old.base, self._log.set_of_memories(number)))
                while self._present.base < moved.base:
                    await self._named.next()
                for memory in old.memories:
                    process.release(memory)
            self._log.settled = True
            await process.event()  # others may still ask where the log is

    async def answer(self) -> None:
        """Keep the directory. It may hear of an older set after a newer one."""
        born: set[int] = set()
        lives = 0
        while True:
            replica, message = await self.process.receive(Named, LookUp)
            if isinstance(message, LookUp):
                lives += replica in born
                self.process.send(replica, Begin(self._present, lives if replica in born else 0))
                born.add(replica)
            elif message.memories.base > self._present.base:
                self._present = message.memories
                self._named.happens()
                for other in range(self.replicas):
                    self.process.send(other, Named(self._present))
