"""Non-equivocating broadcast on a sparse shared-memory graph, and the condition under which it is possible.

This protocol extends the papers. Process 0 signs a value and sends it to all processes. A receiver writes a copy to
every memory that it can access, *then* reads those memories, and attests the value only if it finds no other value
signed by process 0. A process delivers the value once it has n - f attestations, and forwards them to all others.

Assumes: asynchrony and reliable links; f Byzantine processes, with n > 2f; signatures; memories that never fail or
misbehave, even if their owner is Byzantine; a single-writer register for each process on each memory. It also assumes
*the condition*: either n > 3f, or any two disjoint sets of n - 2f processes can access a common memory. The latter
holds if 2f crashes cannot partition the system (P18's SM-cut). The figures of `rayrdma topology` count crashes, except
for its line about Byzantine processes.

Claims: correct processes deliver the same value. If one of them delivers, all do, and they always deliver the value of
a correct process 0. On top of such broadcasts, `transmission` reduces Byzantine faults to crashes by verifying
histories, which gives weak agreement if coins or Omega are available.

Why it is safe: if two values were delivered, each was attested by at least n - 2f correct processes, and a correct
process attests only once. If n > 3f, there are not enough correct processes for both. Otherwise two of them, one from
each set, can access a common memory. Both wrote there before they read, so one of them saw the other's copy and did not
attest.

Why the condition is necessary, if n > 2f and every process must be able to broadcast: without it, there are disjoint
sets S and T of n - 2f processes with no common memory, and a set B of f other processes. Consider a fault-free run in
which a member of B broadcasts 0 and all processes outside S and B are slow. Those f processes might have crashed, so S
delivers 0 without them. In a symmetric run, T delivers 1. Now let B be Byzantine. Towards S and its memories, B behaves
as in the first run, and towards T as in the second. All other processes are slow, and so are all messages between S and
T. Then S delivers 0 and T delivers 1. For weak agreement, use the fault-free runs in which all inputs are 0 and in
which all are 1.

Not claimed: anything for n <= 2f (examples/closed_register.py agrees although 7 of 9 processes are Byzantine), or that
a single fixed sender needs the condition (with three processes and only the edge 1-2, process 0 cannot equivocate).

Related work: Attiya, Kumari and Schiller (OPODIS 2020) show that partitions bound the number of tolerable crashes.
Cohen and Keidar ("Tame the Wild", DISC 2021) give reliable broadcast for n > 2f if all processes share all registers.
Jaffe, Moscibroda and Sen (PODC 2012) cover the range from 2f to 3f with broadcast channels among three processes.
Clement, Junqueira, Kate and Rodrigues (PODC 2012) show that non-equivocation achieves n > 2f with signatures, but not
without them.

Invariants:
    B1  a correct process attests at most one value.
    B2  all correct processes that deliver, deliver the same value.
"""

from __future__ import annotations

from rayrdma.model.permissions import exclusive_writer
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.regions import Record, Region, Value, view
from rayrdma.model.signatures import Signed

from .views import same

SENDER = 0
SAY, ATTEST = "say", "attest"
COPIES = "copies"


class Said(Record, frozen=True):
    """Process 0's signed value. It is sent as a message, and stored as a copy in the memories."""

    value: Signed[Value]


class Attested(Record, frozen=True):
    """A process's signed statement that it found no conflicting value in any memory that it can access."""

    value: Signed[Value]


class Certificate(Record, frozen=True):
    """The attestations of n - f processes for one value, which allow any process to deliver it."""

    attested: tuple[Signed[Value], ...]


def copy_of(process: int) -> str:
    """Return the name of the region that holds the copy of ``process``, which only that process may write."""
    return f"copy of p{process}"


def byzantine_tolerance(n: int, crashes: int) -> int:
    """Return how many Byzantine processes are tolerated on a graph whose resilience is ``crashes``.

    The resilience is the most crashes that cannot partition the system. The result is the largest f with n > 2f for
    which either n > 3f or 2f <= ``crashes``.
    """
    return max((n - 1) // 3, min(crashes // 2, (n - 1) // 2))


class MMBroadcast(Protocol):
    """One process of the broadcast. Delivering a value is reported as deciding it."""

    name = "mm-broadcast"
    messages = (Said, Attested, Certificate)
    needs_graph = True
    needs_resilience = True
    elects = False
    byzantine = True
    usual_processes = 4

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        copies = [Region(copy_of(p), registers=1, permission=exclusive_writer(p, n), of=Said) for p in range(n)]
        return [*copies, view(COPIES, copies)]

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=(n - 1) // 3)  # the bound that holds on every graph

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        graph, n = process.graph, process.n
        assert graph is not None
        assert graph.resilience is not None
        self.f = byzantine_tolerance(n, graph.resilience)

    async def propose(self, value: Value) -> None:
        process = self.process
        if process.id == SENDER:
            process.broadcast(Said(process.sign(SAY, value)))
        await process.race(self.attest(), self.deliver())

    async def attest(self) -> None:
        """Attest the first value signed by process 0, unless an accessible memory holds a conflicting one."""
        process = self.process
        while True:
            sender, said = await process.receive(Said)
            if said.value.signer == SENDER and process.valid(SAY, said.value):
                break
            process.refuse(sender, "a value that process 0 did not sign")
        with process.nursery() as nursery:
            looks = [nursery.start(self.look(memory, said)) for memory in process.reach]
            if all(await nursery.first(len(looks))):
                process.broadcast(Attested(process.sign(ATTEST, said.value.value)))
        await process.event()

    async def look(self, memory: int, said: Said) -> bool:
        """Write this process's copy to a memory, then return True if that memory holds no conflicting signed value."""
        process = self.process
        await process.write(memory, copy_of(process.id), 0, said)
        for copy in await process.read_region(memory, COPIES):
            other = None if copy is None else copy.value
            if other is None or other.signer != SENDER or same(other.value, said.value.value):
                continue
            if process.valid(SAY, other):
                process.refuse(SENDER, "two values")
                return False
        return True

    async def deliver(self) -> None:
        """Decide the value that n - f processes attest, and broadcast their attestations as a certificate."""
        process = self.process
        attested: dict[int, Signed[Value]] = {}
        while True:
            _, message = await process.receive(Attested, Certificate)
            votes = (message.value,) if isinstance(message, Attested) else message.attested
            attested |= {vote.signer: vote for vote in votes if process.valid(ATTEST, vote)}
            for vote in votes:
                alike = tuple(other for other in attested.values() if same(other.value, vote.value))
                if len(alike) >= process.n - self.f:
                    process.decide(vote.value)
                    process.broadcast(Certificate(alike))
                    return
