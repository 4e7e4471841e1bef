"""Randomised binary consensus with the best possible crash tolerance on a shared-memory graph.

Hybrid Ben-Or waits until more than half of the processes are represented. This protocol instead waits for n - f
responses, where f is the most crashes that cannot partition the system (P18's SM-cut). No algorithm tolerates more
(P18, section 4), and Attiya, Kumari and Schiller (OPODIS 2020) show that consensus is possible up to that bound. The
protocol is the skeleton of Aspnes and Herlihy's consensus (J. Algorithms 1990) with a private coin per process, running
over the registers of `mixed_register`.

Assumes: the same as `mixed_register`.

Claims: if any f = ``graph.resilience`` processes crash, all others decide with probability 1. If all inputs agree and
all processes start together, a decision takes one write and one collect (8 delays). Otherwise it takes two of each: 16
delays for a process that runs alone, and 20 for three that query each other concurrently. Registers have a bounded size
and are overwritten.

The registers are linearizable, but not strongly linearizable. An adversary that sees the coin tosses can afterwards
choose what an in-flight collect returns, which can keep a randomised algorithm from terminating (Golab, Higham and
Woelfel, STOC 2011). Safety never depends on this. The protocol still terminates with probability 1 against the strong
adversary, because this skeleton needs only *regular* registers (Hadzilacos, Hu and Toueg, Inf. Proc. Letters 2022). For
the same reason, a collect does not write back.

The *leaders* are the processes in the highest round. Termination follows from two facts, both of which depend only on
the order of operations that do not overlap:

*   Two processes that enter round k + 1 by following the leaders of round k had both written their round k
    preference before they collected. The later one saw the earlier one's, so they entered with the same value.
*   A process that tosses a coin for round k + 1 had first withdrawn its preference and then collected. Any
    later collect sees that the leaders of round k disagree. A process that can still enter by following them
    therefore wrote its preference before the toss. By the first fact, only one value can enter that way, and
    the toss matches it half of the time.

So the processes that enter a round all agree with probability at least 2^-n, regardless of earlier rounds, and they
then decide within two more rounds. An adversary can exploit that low bound, but the schedules in the tests took about 3
rounds, and at most 10.

Invariants:
    C1  if a process decides v in round k, every process in round k or later prefers v and never withdrew it.
    C2  all decisions are equal, and are some process's input.
"""

from __future__ import annotations

from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value

from .ben_or import DECIDED_IN, UNSURE, Vote
from .dissemination import Decision, decide_and_tell, learn
from .mixed_register import MixedRegisters

NOT_STARTED = 0, UNSURE
PREFERENCE_BYTES = 11
"""The maximum encoded size of a process's register: its round, and its preference (`UNSURE` once withdrawn)."""


class MixedConsensus(Protocol):
    """One process of the randomised consensus over `MixedRegisters`."""

    name = "mixed-consensus"
    messages = (*MixedRegisters.messages, Decision)
    needs_graph = True
    needs_resilience = True
    elects = False
    binary = True

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        return MixedRegisters.regions(n, PREFERENCE_BYTES)

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.registers = MixedRegisters(process)

    async def propose(self, value: Value) -> None:
        # A process may stop serving once it decides: it has sent everyone the decision, so none needs its responses.
        await self.process.race(self.rounds(value), learn(self.process), self.registers.serve())

    async def rounds(self, preference: Vote) -> None:
        """Run rounds until this process is a leader and every process that disagrees is at least two rounds behind.

        In each round, adopt the leaders' value if they agree. Otherwise withdraw the preference, and then toss a coin.
        """
        round = 1
        while True:
            self.rounds_taken = round
            await self.registers.write((round, preference))
            stands = [stand or NOT_STARTED for stand in await self.registers.collect()]
            last = max(at for at, _ in stands)
            leaders = {preferred for at, preferred in stands if at == last}
            near = {preferred for at, preferred in stands if at >= last - 1}
            if round == last and near == {preference} != {UNSURE}:
                self.process.note(DECIDED_IN, round)
                decide_and_tell(self.process, preference)
                return
            if len(leaders) == 1 and leaders != {UNSURE}:
                round, preference = round + 1, leaders.pop()
            elif preference != UNSURE:
                preference = UNSURE
            else:
                round, preference = round + 1, self.process.rng.randrange(2)
