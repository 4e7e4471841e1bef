"""What clients ask a leader for, until they are answered."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.entries import (
    Command,
    CommandPart,
    Configure,
    Entry,
    Expire,
    LogShape,
    Open,
    Request,
)
from rayrdma.replication.consensus.sessions import AskAgain, RequestRefused, split

Answer = Callable[[Any], None]
"""Is called once, with what `Sessions.apply` says, or with `RequestRefused`."""

MOST = 100_000
"""That wait; clients that ask faster than the log decides are slowed down."""


class Requests:
    """Those of one replica.

    Args:
        growth: gives the most bytes by which a call, a method with its arguments, makes the state larger.
    Attributes:
        waiting: to be decided, each with the bytes that it takes.
        proposed: who is to be told of what is being decided.
        room: for requests that are decided together, in bytes.
    """

    def __init__(self, shape: LogShape, growth: Callable[[str, bytes], int]) -> None:
        self.waiting: deque[tuple[Request, int]] = deque()
        self.proposed: list[Answer] = []
        self.room = (shape.batch_bytes or shape.entry_bytes) - Entry.OVERHEAD
        self._most = shape.entry_bytes - Entry.OVERHEAD  # for a single one
        self._shape = shape
        self._growth = growth
        self._asked: dict[Any, Answer] = {}  # for what waits

    def add(self, request: Open | Command | Configure | Expire, answer: Answer) -> None:
        """One more. When too many wait, it has to be asked for again.

        Who asks again for what waits takes the place of who asked before: else a log that is slow for a while would get
        more and more to do.
        """
        identity = _identity(request)
        if identity not in self._asked:
            size = len(ENCODE(request))
            if len(self.waiting) >= MOST:
                return answer(AskAgain())
            if size <= self._most:
                self.waiting.append((request, size))
            elif type(request) is Command and size <= self._shape.command_bytes:
                self.waiting.extend((part, self._most) for part in split(request, self._most - CommandPart.OVERHEAD))
            else:
                return answer(RequestRefused(self._too_large(request, size)))
        self._asked[identity] = answer

    def waits(self, request: Open | Command | Configure) -> bool:
        """Whether it waits to be decided."""
        return _identity(request) in self._asked

    def _too_large(self, request: Request, size: int) -> str:
        if type(request) is Command:
            most, raised = self._shape.command_bytes, "a quarter of a snapshot; more chunks raise that"
        else:
            most, raised = self._most, "a slot; larger entry_bytes raise that"
        return f"a request of {size} bytes is too large for this log, which takes {most}: {raised}"

    def take(self, most: int = MOST) -> tuple[Request, ...]:
        """As many as fit a slot, and at most so many; one that is long, or may do anything, has it for itself."""
        waiting, room = self.waiting, self.room
        taken: list[Request] = []
        asked = self.proposed = []
        while waiting and len(taken) < most:
            request, size = waiting[0]
            if type(request) is Command:
                size = max(size, self._growth(request.method, request.arguments))
            if taken and size > room:
                break
            waiting.popleft()
            taken.append(request)
            more = (
                type(request) is CommandPart and request.index < request.parts - 1
            )  # who asked is told of the last part
            asked.append(_nobody if more else self._asked.pop(_identity(request)))
            room -= size
        return tuple(taken)

    @property
    def next_bytes(self) -> int:
        """What the next slot will take at most."""
        return max(self.room, self.waiting[0][1])

    def dismiss(self, answer: Any) -> None:
        """Tell everybody the same, and forget what waits."""
        asked, self.proposed = [*self.proposed, *self._asked.values()], []
        self.waiting.clear()
        self._asked.clear()
        for tell in asked:
            tell(answer)


def _identity(request: Request) -> Any:
    if type(request) is Command or type(request) is CommandPart:
        return request.session, request.number
    return request.nonce if type(request) is Open else request


def _nobody(answer: Any) -> None:
    """Hears it."""
