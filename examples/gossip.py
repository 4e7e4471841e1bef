"""Rumour mongering with feedback and a coin (Demers and others, "Epidemic Algorithms", PODC'87).

    rayrdma sweep examples/gossip.py:Gossip --processes 1000 --vary k=1,2,3,4 --seeds 10 --out results

Process 0 starts a rumour. A process that has heard it tells one random process after another. Each time that the other
knew it already, the teller loses interest with probability 1/k. Some processes therefore never hear it. In a large
system their share, the *residue* s, solves s = exp(-(k + 1)(1 - s)): 20% for k = 1, and 6% for k = 2.

Limits: a teller waits for each reply, so it also stops if its message is lost, or if it has picked a crashed process.
"""

from rayrdma import Observation, Protocol, Record, Value


class Rumour(Record, frozen=True):
    hops: int


class Feedback(Record, frozen=True):
    knew: bool


def residue(observation: Observation) -> float:
    """Return the share of the processes that never heard the rumour."""
    return 1 - len(observation.samples.get("hops", ())) / observation.n


class Gossip(Protocol):
    name = "gossip"
    messages = (Rumour, Feedback)
    metrics = (residue,)
    problem = ()
    decides = False
    elects = False
    needs_memories = False
    needs_processes = 2

    k = 2

    async def propose(self, value: Value) -> None:
        process = self.process
        self.settled = True  # a process may wait for ever, and the run ends when no message is left
        self.hops: int | None = None
        if process.id == 0:
            self.hear(0)
        while True:
            sender, message = await process.receive(Rumour, Feedback)
            if isinstance(message, Rumour):
                process.send(sender, Feedback(knew=self.hops is not None))
                if self.hops is None:
                    self.hear(message.hops + 1)
            elif not message.knew or process.rng.random() >= 1 / self.k:
                self.tell_someone()

    def hear(self, hops: int) -> None:
        self.hops = hops
        self.process.note("hops", hops)
        self.tell_someone()

    def tell_someone(self) -> None:
        process = self.process
        other = (process.id + process.rng.randrange(1, process.n)) % process.n
        process.send(other, Rumour(self.hops))
