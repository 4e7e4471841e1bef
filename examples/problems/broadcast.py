"""Reliable broadcast with n > 3f Byzantine processes (Bracha, 1987), and an attack on it.

    rayrdma explore examples/problems/broadcast.py:Bracha --budget 500
    rayrdma run examples/problems/broadcast.py:FewEchoes --byzantine p0:examples/problems/broadcast.py:TwoFaced

A process echoes the sender's value, is ready once a quorum has echoed it, and delivers once 2f + 1 are ready.
"""

from collections import defaultdict
from collections.abc import Iterator

from rayrdma import Behaviour, Facade, Protocol, Record, Value, reliable_broadcast

SEND, ECHO, READY = "send", "echo", "ready"


class Say(Record, frozen=True):
    step: str
    value: str


class Bracha(Protocol):
    name = "bracha"
    problem = reliable_broadcast(sender=0)
    messages = (Say,)
    needs_memories = elects = False
    byzantine = True
    usual_processes = 4

    async def propose(self, value: Value) -> None:
        self.f = (self.process.n - 1) // 3
        self.said: set[str] = set()
        heard: dict[tuple[str, str], set[int]] = defaultdict(set)
        if self.process.id == 0:
            self.say_once(SEND, value)
        while not self.process.decided:
            sender, message = await self.process.receive(Say)
            heard[message.step, message.value].add(sender)
            if (sender, message.step) == (0, SEND):
                self.say_once(ECHO, message.value)
            self.advance(message.value, len(heard[ECHO, message.value]), len(heard[READY, message.value]))

    def advance(self, value: str, echoes: int, readies: int) -> None:
        if 2 * echoes > self.process.n + self.f or readies > self.f:
            self.say_once(READY, value)
        if readies > 2 * self.f:
            self.process.decide(value)

    def say_once(self, step: str, value: str) -> None:
        if step not in self.said:
            self.said.add(step)
            self.process.broadcast(Say(step, value))


class FewEchoes(Bracha):
    """A mutant that delivers a value as soon as one correct process has surely echoed it."""

    name = "few-echoes"

    def advance(self, value: str, echoes: int, readies: int) -> None:
        if echoes > self.f:
            self.process.decide(value)


class Tailoring(Facade):
    """Gives each receiver another value."""

    def outgoing(self, to: int, message: Say) -> Iterator[tuple[int, Say]]:
        yield to, Say(message.step, f"for p{to}")


class TwoFaced(Behaviour):
    """A sender that runs the honest protocol behind that facade."""

    name = "two-faced"
    leads = True

    async def run(self, value: Value) -> None:
        self.act(Tailoring(self.process), value)
        await self.go_on()
