"""Two honest executions under one identity (Bano et al., "Twins: BFT systems made robust", OPODIS'21)."""

from __future__ import annotations

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.regions import ENCODE, Record, Value
from rayrdma.model.waits import Sleep

from .generic import CONFLICTING_VALUE


class _Twin(Facade):
    """One of the two executions.

    Whenever the execution starts a timer, typically for a new view, a random draw decides whether it receives other
    processes' messages until it starts the next timer.
    """

    def __init__(self, behaviour: Behaviour, number: int) -> None:
        super().__init__(behaviour.process)
        self._number = number
        self._rng = behaviour.plan.draw("twins")  # both twins draw the same sequence
        self._listens = True
        self._to_itself: list[bytes] = []  # this twin's messages to itself that are in flight

    def hears(self, sender: int) -> bool:
        return self._listens or sender == self.id

    def _start_timer(self, sleep: Sleep, duration: float) -> None:
        self._listens = self._rng.randrange(3) != self._number  # at most one twin is cut off per draw
        super()._start_timer(sleep, duration)

    def _send(self, to: int, message: Record, depth: int) -> None:
        if to == self.id:
            self._to_itself.append(ENCODE(message))
        super()._send(to, message, depth)

    def _deliver(self, sender: int, message: Record, depth: int) -> None:
        if sender == self.id:
            if ENCODE(message) not in self._to_itself:  # the other twin sent this message
                return
            self._to_itself.remove(ENCODE(message))
        super()._deliver(sender, message, depth)


class Twins(Behaviour):
    """A process that runs two honest executions with different inputs, each missing messages in some views.

    Both executions send to all processes. In effect, the process proposes twice, votes twice, and forgets its votes and
    locks, without any code specific to the protocol.
    """

    name = "twins"

    async def run(self, value: Value) -> None:
        for number, proposed in enumerate((value, CONFLICTING_VALUE)):
            self.act(_Twin(self, number), proposed)
        await self.go_on()
