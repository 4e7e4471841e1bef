"""Single-decree Fast Paxos over messages (Lamport, 2006): two delays without a leader, if proposals do not collide.

Assumes: crash faults; n > 2F and n > 2E + F, where F processes may crash and up to E crashes do not slow the protocol
down; reliable links; Omega for termination; a timeout that ends the fast round; no memory.

Claims: 2 delays (one round trip) if no two values collide. With E = 0, n >= 2F + 1 is enough, but the fast round needs
*all* acceptors. A collision then costs 4 more delays, and a crash costs the timeout plus 4 delays.

Round 1 is the fast round: every process proposes to all acceptors, and each acceptor votes for the first value that it
receives. Later rounds are classic, with one coordinator each. Votes are broadcast, and every process learns the
decision by counting them.

Invariants:
    F1  an acceptor votes at most once per round, and reports its last vote accurately.
    F2  a classic round belongs to one coordinator and carries one value.
    F3  at most one value is chosen per round, by a quorum of that round's type (fast or classic).
    F4  once v is chosen in a round, the coordinator of every later round picks v.
    F5  only a chosen value is decided.
"""

from __future__ import annotations

from typing import ClassVar

from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.tasks import Event

from .dissemination import Decision, decide_and_tell, learn
from .paxos import Accept, Prepare, Promise, Refused

FAST_ROUND = 1


def max_crashes(n: int, fast: int = 0) -> int:
    """Return F, the number of crashes that ``n`` processes tolerate.

    ``fast`` is E, the number of crashes that the fast round must survive.
    """
    return min((n - 1) // 2, n - 2 * fast - 1)


def classic_quorum(n: int, fast: int = 0) -> int:
    """Return the size of a classic quorum, n - F. Any two classic quorums intersect."""
    return n - max_crashes(n, fast)


def fast_quorum(n: int, fast: int = 0) -> int:
    """Return the size of a fast quorum, n - E.

    Any two fast quorums and any classic quorum share a member, so a coordinator can tell which value may have been
    chosen.
    """
    return n - fast


def may_be_chosen(votes: int, asked: int, n: int, fast: int = 0) -> bool:
    """Return whether a value may have reached a fast quorum.

    ``asked`` is the number of acceptors that responded, and ``votes`` is how many of them voted for the value.
    """
    return votes >= asked - (n - fast_quorum(n, fast))


class Proposal(Record, frozen=True):
    """A request from any process to vote for ``value`` in the fast round, unless the acceptor has already voted."""

    value: Value


class Voted(Record, frozen=True):
    """Phase 2b: an acceptor's vote in a round, broadcast to all learners."""

    ballot: int
    value: Value


class FastPaxos(Protocol):
    """One process of Fast Paxos: a proposer, acceptor and learner, and the coordinator if Omega elects it.

    Attributes:
        fast: E, the number of crashes that the fast round tolerates.
        patience: how long a process waits for the fast round before it starts classic rounds, in delays (milliseconds
            in a live run). The fast round normally takes 2 delays.
    """

    name = "fast-paxos"
    messages: ClassVar[tuple[type[Record], ...]] = (Proposal, Prepare, Promise, Accept, Voted, Refused, Decision)
    needs_memories = False
    fast: ClassVar[int] = 0
    patience: ClassVar[float] = 64

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.minimum_round = FAST_ROUND
        self.voted_round = 0
        self.voted_value: Value = None
        self.highest_seen = FAST_ROUND
        self.votes: dict[int, dict[bytes, set[int]]] = {}  # round -> encoded value -> who voted for it
        self.collision: Event[None] = process.event()

    async def propose(self, value: Value) -> None:
        self.process.broadcast(Proposal(value))
        await self.process.race(self.accept(), self.count(), self.coordinate(value), learn(self.process))

    async def accept(self) -> None:
        """Act as an acceptor. `propose` stops this task once the process has decided and announced the decision."""
        process = self.process
        while True:
            sender, message = await process.receive(Proposal, Prepare, Accept)
            if isinstance(message, Proposal):
                if self.minimum_round == FAST_ROUND and self.voted_round < FAST_ROUND:
                    self.vote(FAST_ROUND, message.value)
            elif isinstance(message, Prepare) and message.ballot > self.minimum_round:
                self.minimum_round = message.ballot
                process.send(sender, Promise(message.ballot, self.voted_round, self.voted_value))
            elif isinstance(message, Accept) and message.ballot >= self.minimum_round:
                self.vote(message.ballot, message.value)
            else:
                process.send(sender, Refused(message.ballot, self.minimum_round))

    def vote(self, round: int, value: Value) -> None:
        """Record a vote and broadcast it to all learners."""
        self.minimum_round = self.voted_round = round
        self.voted_value = value
        self.process.broadcast(Voted(round, value))

    async def count(self) -> None:
        """Act as a learner: count votes, and decide when one value has a quorum in one round."""
        process = self.process
        while True:
            sender, vote = await process.receive(Voted)
            votes = self.votes.setdefault(vote.ballot, {})
            voters = votes.setdefault(ENCODE(vote.value), set())
            voters.add(sender)
            if len(voters) >= self.quorum_of(vote.ballot):
                return decide_and_tell(process, vote.value)
            if vote.ballot == FAST_ROUND and not self.fast_round_may_decide():
                self.collision.set(None)

    def quorum_of(self, round: int) -> int:
        """Return how many votes choose a value in ``round``."""
        return (fast_quorum if round == FAST_ROUND else classic_quorum)(self.process.n, self.fast)

    def fast_round_may_decide(self) -> bool:
        """Return whether any value can still reach a fast quorum."""
        counts = [*map(len, self.votes[FAST_ROUND].values())]
        unheard = self.process.n - sum(counts)
        return max(counts) + unheard >= self.quorum_of(FAST_ROUND)

    async def coordinate(self, value: Value) -> None:
        """Wait for the fast round to fail, then run classic rounds whenever Omega elects this process."""
        process = self.process
        await process.race(self.collided(), self.lose_patience())
        while not process.decided:
            await process.elected()
            await self.classic_round(value)

    async def collided(self) -> None:
        """Wait until conflicting votes make a decision in the fast round impossible."""
        await self.collision

    async def lose_patience(self) -> None:
        """Wait for the fast round's timeout. Without crashes, the round would have ended by then."""
        await self.process.sleep(self.patience)

    async def classic_round(self, value: Value) -> None:
        """Coordinate one classic round. Return if an acceptor rejects it; if it succeeds, the learner task decides."""
        process = self.process
        round = self.next_round()
        need = classic_quorum(process.n, self.fast)
        promises: list[Promise] = []
        process.broadcast(Prepare(round))
        while True:
            _, reply = await process.receive(Promise, Refused, quorum=need)
            if reply.ballot != round:
                continue  # ignore a late response to an earlier round
            if isinstance(reply, Refused):
                self.highest_seen = max(self.highest_seen, reply.minimum_ballot)
                return
            promises.append(reply)
            if len(promises) == need:
                process.broadcast(Accept(round, self.pick(promises, value)))

    def pick(self, promises: list[Promise], value: Value) -> Value:
        """Return the value that an earlier round may have chosen, or this process's ``value`` if there is none.

        If the latest reported round is classic, it carried only one value. If it is the fast round, a value may have
        been chosen if it would reach a fast quorum with the votes of all acceptors that did not respond. At most one
        value qualifies, because any two fast quorums intersect among those that responded.
        """
        latest = max(promise.accepted_ballot for promise in promises)
        found = [promise.accepted_value for promise in promises if promise.accepted_ballot == latest]
        if latest > FAST_ROUND:
            return found[0]
        votes = dict(enumerate(found)) if latest == FAST_ROUND else {}
        for candidate in votes.values():
            if may_be_chosen(tally(votes, candidate), len(promises), self.process.n, self.fast):
                return candidate
        return value

    def next_round(self) -> int:
        """Return a classic round that is unique to this process and higher than any that it has seen or used."""
        n = self.process.n
        round = (self.highest_seen // n + 1) * n + self.process.id + 1
        self.highest_seen = round
        return round


def tally(votes: dict[int, Value], value: Value) -> int:
    """Count the votes for ``value``. Values are compared by their encoding, so 1 and True differ."""
    wanted = ENCODE(value)
    return sum(ENCODE(vote) == wanted for vote in votes.values())
