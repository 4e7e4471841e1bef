"""An attack on Robust Backup that shows slow processes a second execution in place of the first.

A process's *book* is the register in which it publishes its messages, attestations and certificates.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.process import Process
from rayrdma.model.regions import Value
from rayrdma.model.tasks import Completion
from rayrdma.protocols.broadcast import ALL_BOOKS, book_of
from rayrdma.protocols.robust_backup import RobustBackup

from .generic import CONFLICTING_VALUE

FIRST_WORLD_DELAYS = 300
"""How long the first execution lasts: in delays in the simulator, and in milliseconds on Ray."""


class _Changed(Completion[Any]):
    """A completion that applies a function to another operation's response."""

    __slots__ = ("_change",)

    def __init__(self, process: Process, operation: Completion[Any], change: Callable[[Any], Any]) -> None:
        super().__init__(process)
        self._change = change
        operation.waiter = self
        if operation.done:
            self.wake(operation)

    def wake(self, operation: Completion[Any]) -> None:
        self.complete(self._change(operation.value), operation.depth)


class _SeesMembersOnly(Facade):
    """A facade whose reads of all books return only those of the Byzantine processes."""

    def __init__(self, behaviour: Behaviour) -> None:
        super().__init__(behaviour.process)
        self._members = behaviour.plan.members

    def read_region(self, memory: int, region: str) -> Completion[Any]:
        read = super().read_region(memory, region)
        return _Changed(self, read, self._books) if region == ALL_BOOKS else read

    def _books(self, answer: Any) -> Any:
        if not isinstance(answer, tuple):
            return answer
        return tuple(book if holder in self._members else None for holder, book in enumerate(answer))


class TwoWorlds(Behaviour):
    """A process that is honest at first, then erases its book and starts again with another value.

    In the second execution it sees only its colluders. If they are numerous enough to certify messages, a process that
    was too slow to see the first execution finds only the second.
    """

    name = "two-worlds"
    attacks = (RobustBackup,)

    async def run(self, value: Value) -> None:
        process = self.process
        first = Facade(process)
        honest = first.start(self.protocol(first).propose(value))
        await process.sleep(FIRST_WORLD_DELAYS)
        honest.fence()
        for memory in process.memories:
            process.write(memory, book_of(process.id), 0, ())
        await process.sleep(FIRST_WORLD_DELAYS / 10)  # wait for the colluders to erase their books too
        self.act(_SeesMembersOnly(self), CONFLICTING_VALUE)
        await process.event()
