"""Reads that wait: each is answered as soon as its answer is another one than its caller has seen.

The state changes only as something is applied. After that each distinct call is made once, however many wait for it,
and in between nothing is done at all.

Who waits for something to take hands in the command that takes it. The leader carries that out as soon as it can
succeed, so who waits hears of nothing before he has what he wants. It is a command as any other: it has its number in a
session, and whoever repeats it, or gives it up by another one of that number, knows what became of it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import blake2b
from typing import Any, NamedTuple

import msgspec

from rayrdma.model.process import Process
from rayrdma.model.regions import Record
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.log import Replica

GONE = 5.0
"""In delays, or ms. If what one of many can take is still there after so long, who was told of it may be dead."""


class WaitCall(Record, frozen=True):
    """A call of a method that changes nothing, to be answered when its answer is new.

    Attributes:
        seen: the `digest_of` the answer that is not.
        in_turn: whether each change is for one of those who wait. The next one hears of it if that one leaves anything.
        command: is carried out then, and answered in place of this.
    """

    method: str
    arguments: bytes
    seen: bytes
    in_turn: bool = False
    command: Command | None = None


class Waiting(NamedTuple):
    """Somebody who waits.

    Attributes:
        number: of his request.
        command: to be carried out for him.
        round: in which he asked.
    """

    client: int
    number: int
    command: Command | None
    round: int


def digest_of(answer: bytes) -> bytes:
    """What tells an answer from others."""
    return blake2b(answer, digest_size=8).digest()


class Waits:
    """Those that wait at one replica.

    Args:
        tell: is called with a client, the number of its request, and the answer; None: it is still the same.
        listens: whether a client would take an answer now. Nothing is carried out for who has gone.
    """

    def __init__(
        self,
        process: Process,
        replica: Replica,
        tell: Callable[[int, int, Any], None],
        listens: Callable[[int], bool],
    ) -> None:
        self._process, self._replica, self._state = process, replica, replica.state
        self._tell, self._listens = tell, listens
        self._waiting: dict[WaitCall, dict[Any, Waiting]] = {}  # in their order
        self._some = process.signal()  # begin to wait, where nobody did
        self._round = 0
        self._left: set[str] = set()  # methods whose new answer some have not heard yet

    def add(self, client: int, number: int, call: WaitCall) -> None:
        """One more. The state has to have everything that this client was told."""
        if not self._listens(client):
            return None
        one, event = Waiting(client, number, call.command, self._round), call
        answer = self._state.sessions.read(call.method, call.arguments)
        if call.command is not None:
            event = msgspec.structs.replace(call, command=None)
            if self._state.sessions.call_of(call.command) is None:  # it was carried out, or never will be
                return self._answer(one, answer)
        if digest_of(answer) != call.seen:
            return self._answer(one, answer)
        if not self._waiting:
            self._some.happens()
        # Who asks again keeps his place.
        place = (client, number) if call.command is None else (call.command.session, call.command.number)
        self._waiting.setdefault(event, {})[place] = one

    def _answer(self, one: Waiting, answer: bytes) -> None:
        tell = partial(self._tell, one.client, one.number)
        if one.command is None:
            tell(answer)
        else:
            self._replica.ask(one.command, tell)

    async def run(self) -> None:
        """Look whenever something was applied. For ever."""
        while True:
            while not self._waiting:
                await self._some.next()
            applied = self._state.applied
            left = self._look()
            if self._state.applied == applied:  # else there may be something for the next one
                gone = [self._process.sleep(GONE)] if left else []
                await self._process.first(1, [self._state.advanced.next(), *gone])

    async def let_go(self, longest: float) -> None:
        """Have everybody ask again after a while: so who has gone leaves nothing behind. For ever."""
        while True:
            while not self._waiting:
                await self._some.next()
            await self._process.sleep(longest / 2)
            for event, waiting in list(self._waiting.items()):
                for place, one in list(waiting.items()):
                    if one.round == self._round - 1:
                        self._tell(one.client, one.number, None)
                    if one.round < self._round - (one.command is not None):  # he keeps his place for a while
                        del waiting[place]
                if not waiting:
                    del self._waiting[event]
            self._round += 1

    def _look(self) -> bool:
        """Answer who has not seen the present answer, and of those in turn the first one: whether some are left."""
        touched, before, self._left = self._state.sessions.touched(), self._left, set()
        for event, waiting in list(self._waiting.items()):
            if not touched(event.method) and event.method not in before:
                continue
            answer = self._state.sessions.read(event.method, event.arguments)
            if digest_of(answer) == event.seen:
                continue
            for place, one in list(waiting.items()):
                del waiting[place]
                if self._listens(one.client):
                    self._answer(one, answer)
                    if event.in_turn:
                        break
            if waiting:
                self._left.add(event.method)
            else:
                del self._waiting[event]
        return bool(self._left)
