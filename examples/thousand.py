"""Run your own protocol with 1,000 live processes on an expander, of which 600 crash, some in the middle of a vote.

ray job submit --address http://127.0.0.1:8265 --working-dir examples -- python thousand.py
"""

import time
from collections import Counter, defaultdict

import rayrdma
from rayrdma import After, CrashSet, Experiment, RunConfig, ScalingConfig

ABSTAIN = 2
MAX_POLLS = 128


class Votes(rayrdma.Record, frozen=True):
    poll: int
    votes: tuple[tuple[int, int], ...]


class ProxyVoting(rayrdma.Protocol):
    """Hybrid Ben-Or without relays of the decision. Each process also votes for its neighbours, crashed or not."""

    name = "proxy-voting"
    messages = (Votes,)
    needs_graph = True
    binary = True
    elects = False

    @classmethod
    def regions(cls, n):
        return [rayrdma.Region("ballots", MAX_POLLS, rayrdma.everyone(n), of=int, register_bytes=8)]

    async def propose(self, value):
        self.heard = defaultdict(dict)
        for poll in range(0, MAX_POLLS, 2):
            await self.vote(poll, value)
            await self.vote(poll + 1, self.winner(await self.count(poll)))
            counts = await self.count(poll + 1)
            value = next((vote for vote in counts if vote != ABSTAIN), self.process.common_coin(poll))
            if self.winner(counts) != ABSTAIN:
                self.process.decide(value)
                # Everybody now holds this value, and needs at most two more polls to find that out.
                await self.vote(poll + 2, value)
                await self.vote(poll + 3, value)
                return

    async def vote(self, poll, value):
        """Announce the vote of each neighbour, which is the first value to reach its memory."""
        votes = {}
        for memory in self.process.reach:
            first = await self.process.compare_and_swap(memory, "ballots", poll, None, value)
            votes[memory] = value if first is None else first
        self.process.broadcast(Votes(poll, tuple(votes.items())))

    async def count(self, poll):
        """Wait for the votes of a majority, and count them."""
        while len(self.heard[poll]) < rayrdma.majority(self.process.n):
            _, message = await self.process.receive(Votes)
            self.heard[message.poll].update(message.votes)
        return Counter(self.heard[poll].values())

    def winner(self, counts):
        return next((vote for vote in counts if counts[vote] >= rayrdma.majority(self.process.n)), ABSTAIN)


if __name__ == "__main__":
    began = time.monotonic()

    def show(what, done, total):
        print(f"{time.monotonic() - began:3.0f} s, {what}: {done} of {total} done", flush=True)

    result = Experiment(
        ProxyVoting,
        scaling=ScalingConfig(topology=rayrdma.make_topology("random-regular", processes=1000, degree=8)),
        faults=[
            CrashSet("random", 0.4),
            CrashSet("random", 0.1, at=After("swap", 5)),
            CrashSet("random", 0.1, at=After("send", 1500)),
        ],
        run=RunConfig(engine="ray", timeout=120),
    ).run(activity=show)
    print(f"{result.verdict}: {result.reason}")
    print(f"crashes: {len(result.faults) - len(result.never_struck)}, violations: {result.violations}")
    raise SystemExit(result.exit_code)
