"""A log on permissions, in the style of Mu (Aguilera and others, OSDI'20). The laboratory supplies the clients.

    rayrdma run examples/services/mu.py:Mu,clients=8 --duration 1s --links latency=0.05,cpu=0.01
    rayrdma explore examples/services/mu.py:Mu,local_reads=true

The log is a ring of slots in each memory, and only one server at a time may write a memory. The leader commits a
request by writing it to a majority of the memories. The other servers take no part, and only redirect clients.

Assumes: a majority of the memories and one server are up. A memory outlives the servers, which need no stable storage.
Only progress assumes anything about time: Omega must name one leader for long enough.

Claims: the service is linearizable. A request takes four delays, as in Raft, but costs the leader only two messages:
the request and the reply.

Why it is safe: each slot is an instance of Paxos, with the memories as acceptors. A leader takes a memory's permission,
reads the memory, and writes its ballot there if that is the highest so far. Any later write that succeeds shows that
nobody has taken the permission since, so it needs no read. The leader proposes again, for each slot, the entry with the
highest ballot in a majority. A memory's slot is reused only once that memory has a checkpoint that covers it, and a
checkpoint never moves back. Reads pass through the log like writes.

Limits: a process has one operation in flight per memory, so a request may wait for the previous write. Mu's followers
apply the log as it grows; here a new leader reads a checkpoint and the ring instead.
"""

from rayrdma import (
    NAK,
    Failures,
    KeyValueStore,
    Record,
    Region,
    Request,
    Service,
    exclusive_write_to_caller,
    exclusive_writer,
    majority,
)

BALLOT, FIRST_SLOT = 0, 1
"""The registers of the region "log"."""
OVERHEAD_BYTES = 64
"""More than a request, a key or a session takes besides its padded values."""


class Promise(Record, frozen=True):
    ballot: int


class Entry(Record, frozen=True):
    ballot: int
    index: int
    request: Request


class Checkpoint(Record, frozen=True):
    length: int  # the number of entries that the snapshot includes
    snapshot: bytes | None


class Mu(Service):
    name = "mu"
    recovers = True

    slots = 1024
    local_reads = False  # a bug if True: the leader answers reads from its own state, which may be stale

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        item_bytes = cls.value_bytes + OVERHEAD_BYTES
        items = cls.keys + cls.clients * (cls.sessions if cls.rate else 1)
        writer, policy = exclusive_writer(0, n), exclusive_write_to_caller
        return [
            Region("log", FIRST_SLOT + cls.slots, writer, Promise | Entry, policy, register_bytes=2 * item_bytes),
            Region("checkpoint", 1, writer, Checkpoint, policy, register_bytes=items * item_bytes),
        ]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n - cls.clients - 1, memories=(m - 1) // 2)

    async def serve(self) -> None:
        process = self.process
        self.highest_ballot = 0
        while True:
            await process.race(self.await_election(), self.redirect_requests())
            self.highest_ballot = (self.highest_ballot // process.n + 1) * process.n + process.id
            reign = Reign(self, self.highest_ballot)
            await reign.run()
            for request in reign.unanswered.values():  # so that their clients need not wait for a timeout
                self.redirect(request, process.leader())

    async def await_election(self) -> None:
        await self.process.elected()

    async def redirect_requests(self) -> None:
        while True:
            _, request = await self.process.receive(Request)
            self.redirect(request, self.process.leader())


class Reign:
    """One server's time as the leader, with one ballot."""

    def __init__(self, server: Mu, ballot: int) -> None:
        self.server, self.process, self.ballot = server, server.process, ballot
        self.quorum = majority(len(self.process.memories))
        self.found: list[tuple[Checkpoint, list[Entry]]] = []  # what the memories held when they were taken
        self.written = dict.fromkeys(self.process.memories, 0)  # the length of the log that each memory has
        self.log: dict[int, Request] = {}
        self.unanswered: dict[int, Request] = {}
        self.recovered, self.progress = self.process.event(), self.process.signal()

    async def run(self) -> None:
        """Lead until Omega names another server, or a memory turns out to have one."""
        with self.process.nursery() as tasks:
            tasks.start(self.await_deposition())
            tasks.start(self.accept_requests())
            for memory in self.process.memories:
                tasks.start(self.replicate(memory))
            await tasks.first(1)

    async def await_deposition(self) -> None:
        await self.process.deposed(self.process.id)

    async def accept_requests(self) -> None:
        await self.recovered
        while True:
            _, request = await self.process.receive(Request)
            if self.server.local_reads and request.operation == "read":
                self.server.reply(request, self.store.values.get(request.key))
                continue
            self.log[self.length] = self.unanswered[self.length] = request
            self.length += 1
            self.progress.happens()

    async def take(self, memory: int) -> Checkpoint | None:
        """Become a memory's only writer, and return its checkpoint. Return None if it has a later leader."""
        process = self.process
        for region in "log", "checkpoint":
            await process.change_permission(memory, region, exclusive_writer(process.id, process.n))
        promise, *ring = await process.read_region(memory, "log")
        if promise is not None and promise.ballot >= self.ballot:  # an equal one is from before a restart
            self.server.highest_ballot = promise.ballot
            return None
        checkpoint: Checkpoint = await process.read(memory, "checkpoint", 0) or Checkpoint(0, None)
        if await process.write(memory, "log", BALLOT, Promise(self.ballot)) is NAK:
            return None
        self.found.append((checkpoint, [entry for entry in ring if entry is not None]))
        if len(self.found) == self.quorum:
            self.recover()
        return checkpoint

    def recover(self) -> None:
        """Continue from the latest checkpoint of a majority, with every entry after it that may be committed."""
        latest = max((checkpoint for checkpoint, _ in self.found), key=lambda checkpoint: checkpoint.length)
        entries = sorted((entry for _, ring in self.found for entry in ring), key=lambda entry: entry.ballot)
        requests = {entry.index: entry.request for entry in entries}  # the highest ballot comes last, and stays
        self.store = KeyValueStore(latest.snapshot)
        self.start = self.committed = self.length = latest.length
        while self.length in requests:
            self.log[self.length] = requests[self.length]
            self.length += 1
        self.recovered.set(None)

    async def replicate(self, memory: int) -> None:
        """Keep one memory up to date, at its own pace. Return if it has another leader."""
        process, slots = self.process, self.server.slots
        if (checkpoint := await self.take(memory)) is None:
            return
        await self.recovered
        while True:
            first = max(self.written[memory], self.start, checkpoint.length)
            free_until = checkpoint.length + slots
            end = min(self.length, free_until, first - first % slots + slots)  # a write does not wrap around
            if first < end:
                entries = [Entry(self.ballot, index, self.log[index]) for index in range(first, end)]
                if await process.write_range(memory, "log", FIRST_SLOT + first % slots, entries) is NAK:
                    return
                self.written[memory] = end
            elif first >= free_until and self.committed > checkpoint.length:
                checkpoint = Checkpoint(self.committed, self.store.snapshot())
                if await process.write(memory, "checkpoint", 0, checkpoint) is NAK:
                    return
            elif self.written[memory] < first:  # its checkpoint is ahead, and what that covers is committed
                self.written[memory] = first
            else:
                await self.progress.next()
            self.commit(sorted(self.written.values())[-self.quorum])

    def commit(self, length: int) -> None:
        """Apply the log up to ``length``, and answer the requests that this reign has received."""
        while self.committed < length:
            result = self.store.apply(self.log[self.committed])
            if (request := self.unanswered.pop(self.committed, None)) is not None:
                self.server.reply(request, result)
            self.committed += 1
            self.progress.happens()
