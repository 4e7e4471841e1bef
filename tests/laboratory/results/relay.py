"""A long run of many processes with a crash, and a violation that shows long after its cause."""

from __future__ import annotations

from rayrdma import Observation, Protocol, Record, Value, Violation
from rayrdma.events import Noted

FAULTY_HOP, LAST_HOP = 34, 54
SPARE = 17
"""The token skips this process, so it may crash."""


class Token(Record, frozen=True):
    hops: int
    coins: int


class Heartbeat(Record, frozen=True):
    number: int


def conserved(observation: Observation) -> Violation | None:
    for event in observation.trace or ():
        if isinstance(event, Noted) and event.value != 100:
            return Violation("conserved", f"p{event.process} counted {event.value} coins, and not 100")
    return None


class Relay(Protocol):
    """Passes 100 coins around a ring, amid heartbeats. One is dropped after `FAULTY_HOP`."""

    name = "relay"
    messages = (Token, Heartbeat)
    needs_memories = elects = decides = False
    goes_on = True
    checks = (conserved,)

    async def propose(self, value: Value) -> None:
        if self.process.id == 0:
            self.process.send(1, Token(1, 100))
        with self.process.nursery() as nursery:
            nursery.start(self.relay())
            for number in range(30):
                self.process.broadcast(Heartbeat(number))
                await self.process.sleep(2)
            self.settled = True
            await self.process.event()

    async def relay(self) -> None:
        following = (self.process.id + 1 + (self.process.id + 1 == SPARE)) % self.process.n
        while True:
            _, token = await self.process.receive(Token)
            if token.hops == LAST_HOP:
                self.process.note("coins", token.coins)
            else:
                self.process.send(following, Token(token.hops + 1, token.coins - (token.hops == FAULTY_HOP)))
