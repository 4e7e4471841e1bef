"""Atomic registers with optimal resilience, built from messages and sparse shared memory.

Attiya, Kumari and Schiller (OPODIS 2020) show that a system with both can implement registers exactly when crashes
cannot partition it. The algorithm is ABD (Attiya, Bar-Noy, Dolev, JACM 1995) with one change: a process stores a value
in every memory that it can access, and answers a query by reading all of those memories. Each process p has one
register, which p writes and all processes read.

Assumes: crash faults; a shared-memory graph; the memory of a crashed process stays accessible; reliable links; at most
f = ``graph.resilience`` crashes. That is the largest f for which the graph has no SM-cut (P18), so any
two sets of n - f processes can access a common memory.

Claims: writes and reads are atomic. They are wait-free with up to f crashes, and safe with any number. The graph
determines f: it is n - 1 on a star and on the Petersen graph, where Hybrid Ben-Or tolerates 4 of 8 and 8 of 10, and a
minority on a graph without edges, as in ABD. Without concurrent requests, a write takes 4 delays (message, memory,
message) and a collect takes 4. A read takes 6, or 8 if few processes have stored the value that it finds: a process
that already stores the value skips the memory write in the read's second phase.

Why it is atomic: a write, or the second phase of a read, ends when n - f processes have stored its value or a later one
in all of their memories (R3). A read or collect that starts afterwards waits for n - f processes that each read all of
their memories. The two sets share a memory, so the later operation cannot miss the value. A collect is a read without
the second phase. It is a *regular* read of every register: it sees all writes that completed before it started, and may
see concurrent ones.

Invariants:
    R1  the copies that a process stores in a memory never get older, for any register.
    R2  a register's k-th value is the same everywhere, and originates from the register's writer.
    R3  a process acknowledges a store only when that value, or a later one, is in all memories it can access.
    R4  a process answers a collect with values at least as recent as its memories held when it was asked.
"""

from __future__ import annotations

from operator import itemgetter
from typing import ClassVar

from rayrdma.model.errors import UsageError
from rayrdma.model.graph import complete
from rayrdma.model.permissions import everyone
from rayrdma.model.process import Process
from rayrdma.model.regions import Record, Region

COPIES = "copies"

Content = tuple[int, ...]
"""The value of a register: a tuple of integers, which is empty if the register was never written."""
Copy = tuple[int, Content]
"""A versioned value (k, content): the k-th value written to a register."""
COPY_VERSION = itemgetter(0)
"""The sort key that returns a copy's version. The copy with the higher version is the more recent one."""
Copies = tuple[Copy, ...]
"""One `Copy` of each process's register, indexed by process id."""


class Store(Record, frozen=True):
    """A request to write these copies, or more recent ones, to all memories that the receiver can access."""

    request: int
    copies: Copies


class Stored(Record, frozen=True):
    """The acknowledgement of a `Store`."""

    request: int


class Collect(Record, frozen=True):
    """A request for the most recent copies in the memories that the receiver can access."""

    request: int


class Collected(Record, frozen=True):
    """The response to a `Collect`."""

    request: int
    copies: Copies


class MixedRegisters:
    """One process's interface to the n registers. Run one operation at a time, with `serve` running concurrently.

    Attributes:
        need: the number of processes that must respond to each request, n - f.
    Raises:
        UsageError: the graph's resilience is not set.
    """

    messages: ClassVar[tuple[type[Record], ...]] = (Store, Stored, Collect, Collected)

    def __init__(self, process: Process) -> None:
        graph = process.graph or complete(process.n)
        if graph.resilience is None:
            raise UsageError(f"the number of crashes that {graph.name} tolerates is unknown; set its resilience")
        self.process = process
        self.need = process.n - graph.resilience
        self.known: Copies = ((0, ()),) * process.n  # the most recent copy seen of each register
        self.kept: Copies = self.known  # the copies known to be stored in all memories that this process can access
        self.request = 0  # the number of this process's latest request
        self.stores: list[tuple[int, int]] = []  # pending Store requests, as (sender, request number)
        self.collects: list[tuple[int, int]] = []
        self.called = process.event()

    @staticmethod
    def regions(n: int, content_bytes: int) -> list[Region]:
        """Return a region with one register per process. In memory x, only process p writes register X[x][p].

        Args:
            content_bytes: the maximum encoded size of a `Content`.
        """
        return [Region(COPIES, n, everyone(n), of=Copies, register_bytes=3 + n * (10 + content_bytes))]

    # Register operations

    async def write(self, content: Content) -> None:
        """Write this process's own register."""
        own = self.process.id
        times, _ = self.known[own]
        self.known = (*self.known[:own], (times + 1, content), *self.known[own + 1 :])
        await self.store(self.known)

    async def read(self, owner: int) -> Content:
        """Read the register of ``owner`` atomically: every later read returns this value or a more recent one."""
        copies = await self.latest()
        await self.store(copies)
        return copies[owner][1]

    async def collect(self) -> list[Content]:
        """Read all registers with regular semantics: of two collects during a write, the later one may miss it."""
        return [content for _, content in await self.latest()]

    # Client side: requests to other processes

    async def store(self, copies: Copies) -> None:
        """Ask all processes to store ``copies``, and wait until n - f have done so."""
        self.request += 1
        self.process.broadcast(Store(self.request, copies))
        await self.answers(Stored)

    async def latest(self) -> Copies:
        """Query all processes, and return the most recent copies known after n - f have responded."""
        self.request += 1
        self.process.broadcast(Collect(self.request))
        await self.answers(Collected)
        return self.known

    async def answers(self, kind: type[Stored] | type[Collected]) -> None:
        """Wait until n - f processes have responded to the current request. Ignore late responses to earlier ones."""
        heard: set[int] = set()
        while len(heard) < self.need:
            sender, answer = await self.process.receive(
                kind, lacking=lambda: f"answers of {len(heard)} processes, needs {self.need}"
            )
            if answer.request == self.request:
                heard.add(sender)
                if isinstance(answer, Collected):
                    self.learn(answer.copies)

    # Server side: serving the requests of other processes

    async def serve(self) -> None:
        """Serve requests forever, including while this process awaits responses and after its own last operation."""
        await self.process.race(self.listen(), self.work())

    async def listen(self) -> None:
        while True:
            sender, request = await self.process.receive(Store, Collect)
            if isinstance(request, Store):
                self.learn(request.copies)
                self.stores.append((sender, request.request))
            else:
                self.collects.append((sender, request.request))
            self.called.set(None)

    async def work(self) -> None:
        """Serve all pending requests in batches, because a process can have only one operation in flight per memory."""
        process = self.process
        while True:
            await self.called
            self.called = process.event()
            stores, self.stores = self.stores, []
            if stores:
                await self.keep(self.known)
                for sender, request in stores:
                    process.send(sender, Stored(request))
            collects, self.collects = self.collects, []
            if collects:
                await self.look()
                for sender, request in collects:
                    process.send(sender, Collected(request, self.known))

    async def keep(self, copies: Copies) -> None:
        """Write ``copies`` to all memories that this process can access, unless they are already stored there."""
        if copies != self.kept:
            process = self.process
            writes = [process.write(memory, COPIES, process.id, copies) for memory in process.reach]
            await process.first(len(writes), writes)
            self.kept = copies

    async def look(self) -> None:
        """Read every process's copies from all memories that this process can access, and merge them into ``known``."""
        process = self.process
        reads = [process.read_region(memory, COPIES) for memory in process.reach]
        blocks = await process.first(len(reads), reads)
        self.learn(*{copies for block in blocks for copies in block if copies is not None})

    def learn(self, *others: Copies) -> None:
        """Merge ``others`` into ``known``, keeping the most recent copy of each register, so none gets older (R1)."""
        # Ignore tuples without exactly one copy per register. Only a Byzantine process sends those.
        valid = [copies for copies in others if len(copies) == len(self.known)]
        self.known = tuple(max(copies, key=COPY_VERSION) for copies in zip(self.known, *valid, strict=True))
