"""Mistakes that were published, none of them among the mutants: each takes several leaders in a row to show.

`Log` is right: a log of two entries, agreed on in views as in Viewstamped Replication, Zab and Raft. The others derive
from it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayrdma import Process, Protocol, Record, Value, majority
from rayrdma.laboratory.checks.observation import Observation, Violation
from rayrdma.model.trace import Decided, Noted
from rayrdma.protocols.dissemination import Decision, decide_and_tell, learn

LENGTH = 2
ASKS, READS = "asks", "reads"


class Begin(Record, frozen=True):
    """The sender leads this view, and wants to know what others have."""

    view: int


class State(Record, frozen=True):
    """The view that the sender was in, its log, and the view that this is from."""

    view: int
    joined: int
    since: int
    log: tuple[Value, ...]


class Adopt(Record, frozen=True):
    """The log of a view, as far as there is one."""

    view: int
    log: tuple[Value, ...]


class Adopted(Record, frozen=True):
    """The sender has so much of the log of this view."""

    view: int
    length: int


class Refused(Record, frozen=True):
    """The sender is in a later view."""

    view: int
    joined: int


class Log(Protocol):
    """The decision is the last entry. The first one is committed before.

    Attributes:
        shown_by: a seed of a schedule that shows the mistake.
    """

    name = "log"
    shown_by = 0
    messages = (Begin, State, Adopt, Adopted, Refused, Decision)
    needs_memories = False
    elects = False
    usual_processes = needs_processes = 5

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.joined = self.since = 0
        self.log: tuple[Value, ...] = ()

    @classmethod
    def tolerates(cls, n: int, m: int) -> Any:
        return super().tolerates(n, m)._replace(processes=(n - 1) // 2)

    async def propose(self, value: Value) -> None:
        await self.process.race(self.follow(), self.lead(value), learn(self.process))

    async def follow(self) -> None:
        while True:
            sender, message = await self.process.receive(Begin, Adopt)
            if self.too_old(message):
                self.process.send(sender, Refused(message.view, self.joined))
            elif isinstance(message, Begin):
                self.process.send(sender, self.join(message.view))
            else:
                self.adopt(message)
                self.process.send(sender, Adopted(message.view, len(message.log)))

    def too_old(self, message: Begin | Adopt) -> bool:
        return message.view < self.joined

    def join(self, view: int) -> State:
        state = State(view, self.joined, self.since, self.log)
        self.joined = view
        return state

    def adopt(self, message: Adopt) -> None:
        if message.view > self.since or len(message.log) > len(self.log):  # else it comes late
            self.joined, self.since, self.log = max(self.joined, message.view), message.view, message.log

    async def lead(self, value: Value) -> None:
        process = self.process
        while not process.decided:
            await process.sleep(process.rng.randrange(10, 60))
            view = (self.joined // process.n + 1) * process.n + process.id
            states = [self.join(view)]
            if await self.ask(Begin(view), State, states):
                await self.commit(view, self.latest(states).log, value)

    async def commit(self, view: int, log: tuple[Value, ...], value: Value) -> None:
        while True:
            log = (*log, value)[:LENGTH]
            adopt = Adopt(view, log)
            self.adopt(adopt)
            if not await self.ask(adopt, Adopted, []):
                return None
            if len(log) == LENGTH:
                return decide_and_tell(self.process, log[-1])

    def latest(self, states: Sequence[State]) -> State:
        return max(states, key=lambda state: (state.since, len(state.log)))

    async def ask(self, request: Begin | Adopt, answer: type[Record], answers: list[Any]) -> bool:
        """Whether a majority agrees before the time-out, this process included."""
        return bool(await self.process.race(self.hear(request, answer, answers), self.time_out()))

    async def time_out(self) -> None:
        await self.process.sleep(30)

    async def hear(self, request: Begin | Adopt, answer: type[Record], answers: list[Any]) -> bool:
        process, who = self.process, {self.process.id}
        for other in range(process.n):
            if other != process.id:
                process.send(other, request)
        while len(who) < majority(process.n):
            sender, reply = await process.receive(answer, Refused, quorum=majority(process.n))
            if reply.view != request.view:
                continue
            if isinstance(reply, Refused):
                self.joined = max(self.joined, reply.joined)
                return False
            if isinstance(request, Begin) or self.covers(reply, request):
                who.add(sender)
                answers.append(reply)
        return self.joined == request.view

    def covers(self, reply: Adopted, request: Adopt) -> bool:
        return reply.length == len(request.log)


class OneBallot(Log):
    """View change: a log counts as one of the view that its owner was in last, not of the one that it is from.

    EPaxos keeps one variable for both (Sutra, "On the correctness of Egalitarian Paxos", IPL 2020).
    """

    name = "one-ballot"
    shown_by = 3_588

    def latest(self, states: Sequence[State]) -> State:
        return max(states, key=lambda state: (state.joined, len(state.log)))


class AnyLog(Log):
    """View change: the new leader goes on with its own log, if it has one (Raft, section 5.4.1, has it right)."""

    name = "any-log"
    shown_by = 134

    def latest(self, states: Sequence[State]) -> State:
        return next((state for state in states if state.log), states[0])


class LateAnswer(Log):
    """Replication: an answer counts for all that was sent by now, not for what it answers.

    "matchIndex = nextIndex - 1" (Gjengset, "Students' guide to Raft", 2016).
    """

    name = "late-answer"
    shown_by = 12

    def covers(self, reply: Adopted, request: Adopt) -> bool:
        return True


class OldLeader(Log):
    """Replication: what the leader of an earlier view sends is taken, too (Raft, figure 2, has it right)."""

    name = "old-leader"
    shown_by = 343

    def too_old(self, message: Begin | Adopt) -> bool:
        return isinstance(message, Begin) and super().too_old(message)


def reads_are_fresh(observation: Observation) -> Violation | None:
    """Whoever asks after a decision does not read that there is none."""
    decided: Decided | None = None
    asked: dict[int, Decided | None] = {}
    for event in observation.trace or ():
        if isinstance(event, Decided):
            decided = decided or event
        elif isinstance(event, Noted) and event.what == ASKS:
            asked[event.process] = decided
        elif isinstance(event, Noted) and event.what == READS and (before := asked[event.process]):
            return Violation("fresh reads", f"p{event.process} reads nothing after p{before.process} had decided")
    return None


class EarlyRead(Log):
    """Reads: a new leader answers by what it knows to be committed before it has committed anything itself.

    (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 6.4, has it right.)
    """

    name = "early-read"
    shown_by = 59
    checks = (reads_are_fresh,)

    async def ask(self, request: Begin | Adopt, answer: type[Record], answers: list[Any]) -> bool:
        self.process.note(ASKS, None)
        agreed = await super().ask(request, answer, answers)
        if agreed and isinstance(request, Begin):
            self.process.note(READS, None)
        return agreed


class Durable(Log):
    """The same with crash and recovery: whoever answers has stored before what it promises by that."""

    name = "durable-log"
    recovers = goes_on = True
    usual_processes = needs_processes = 3
    stored = ("joined", "since", "log")

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        for name in self.stored:
            setattr(self, name, process.stable.get(name, getattr(self, name)))

    async def propose(self, value: Value) -> None:
        await super().propose(value)
        while True:  # for those who come back
            sender, _ = await self.process.receive(Begin, Adopt)
            self.process.send(sender, Decision(self.process.decision))

    def store(self) -> None:
        for name in self.stored:
            if self.process.stable.get(name) != getattr(self, name):
                self.process.stable[name] = getattr(self, name)

    def join(self, view: int) -> State:
        state = super().join(view)
        self.store()
        return state

    def adopt(self, message: Adopt) -> None:
        super().adopt(message)
        self.store()


class ForgetsItsView(Durable):
    """Recovery: the view is not stored, so a process may lead the same one twice, or join one that it had left.

    (Raft, figure 2: currentTerm and votedFor have to be.)
    """

    name = "forgets-its-view"
    shown_by = 11
    stored = ("since", "log")


MISTAKES: tuple[type[Log], ...] = (OneBallot, AnyLog, LateAnswer, OldLeader, EarlyRead, ForgetsItsView)
