"""The generic behaviours as they were up to release 0.4.0, which the replay files of those releases need.

Their facades let swaps, range writes and `Process.write_all` pass unchanged, and never reported a deposed leader. The
simulator did not decode the values that they swapped.
"""

from __future__ import annotations

from typing import Any

from rayrdma.laboratory.faults.behaviour import Behaviour, Facade
from rayrdma.model.boundary import ByzantineBoundary
from rayrdma.model.operations import WRITE, Operation
from rayrdma.model.process import Process
from rayrdma.model.regions import Value
from rayrdma.model.tasks import Completion

from .generic import AddMutated, Equivocate, EquivocateInBits, Flood, Mutate, Replays, SelectiveSilence
from .twins import Twins


class _EarlierFacade(Facade):
    """A facade that tampers only with what passes through `write`."""

    def write(self, memory: int, region: str, register: int, value: Any) -> Completion[Any]:
        self._check_register(region, register)
        return super()._post(Operation(self, WRITE, memory, region, register, value, self.current))

    def _post(self, operation: Operation) -> Operation:
        return self._forward(operation)

    def deposed(self, leader: int) -> Completion[None]:
        return Process.deposed(self, leader)


class _EarlierBehaviour(Behaviour):
    """A mixin that turns a behaviour's facades into `_EarlierFacade`s."""

    def act(self, facade: Facade, value: Value) -> None:
        # Each behaviour creates facades of its own class, so the earlier methods can be mixed in only now.
        facade.__class__ = type(type(facade).__name__, (_EarlierFacade, type(facade)), {})
        if isinstance(boundary := self.process.boundary, ByzantineBoundary):
            boundary.skips_decoding = True
        super().act(facade, value)


EARLIER_BEHAVIOURS: dict[str, type[Behaviour]] = {
    f"{behaviour.name}@0.4.0": type(behaviour.__name__, (_EarlierBehaviour, behaviour), {"__module__": __name__})
    for behaviour in (SelectiveSilence, Equivocate, EquivocateInBits, Replays, Mutate, AddMutated, Flood, Twins)
}
"""The earlier behaviours by reference. Each keeps its ``name``, so a replay reports the recorded faults."""
