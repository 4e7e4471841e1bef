"""The adversary of theorem 6.1 (P19, section 6): it suspends one process, lets the others decide, and resumes it.

First, process 0 takes some steps alone. Then some of its in-flight operations take effect, and the rest are held back.
Next, the other processes run as if process 0 had crashed, with process 1 as their leader. Finally, process 0 resumes.

Every number of steps and every subset of effects is tried. That covers all cases, because the other processes can
observe an in-flight operation only through its effect.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, combinations

from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.simulator.schedule import OmegaOutput
from rayrdma.laboratory.simulator.stepper import Entry

from .case import Case, CaseResult
from .pending import DELIVERY, EFFECT, NO_PROCESS, describe_pending

SECOND_LEADER = 1
OMEGA_STABILISATION_DELAYS = 10**6
"""The time at which Omega becomes accurate, chosen to be after the end of every run."""


@dataclass(frozen=True)
class HoldBackRun:
    """One schedule of the adversary, and its result.

    Attributes:
        steps: the number of events that process 0 handles alone before it is suspended.
        landed: the memories at which process 0's in-flight operations take effect before the others run.
    """

    steps: int
    landed: frozenset[int]
    case: Case
    course: CaseResult


class HoldBack:
    """A chooser that runs process 0 alone for ``steps`` events, then the other processes, then process 0 again.

    Attributes:
        taken: the number of steps that process 0 took alone.
        in_flight: the memories at which process 0 had an operation in flight when it was suspended.
    """

    def __init__(self, steps: int, landed: frozenset[int]) -> None:
        self.taken = 0
        self.in_flight: frozenset[int] = frozenset()
        self._steps = steps
        self._landed = set(landed)
        self._held = False

    def __call__(self, pending: Sequence[Entry]) -> int:
        own = [position for position, entry in enumerate(pending) if 0 in _parties(entry)]
        if not self._held:
            if self.taken < self._steps and own:
                self.taken += 1
                return own[0]
            events = {position: describe_pending(pending[position]) for position in own}
            effects = {memory: position for position, (kind, _, memory, _) in events.items() if kind == EFFECT}
            self.in_flight |= frozenset(effects)
            for memory in self._landed & effects.keys():
                self._landed.discard(memory)
                return effects[memory]
            self._held = True
        others = (position for position, entry in enumerate(pending) if (p := _parties(entry)) and 0 not in p)
        # Once the others are done, handle process 0's own events before any message from them, so that it sees what it
        # would have seen running alone.
        return next(others, next((position for position in own if _parties(pending[position]) == {0}), 0))


def hold_back(scenario: Scenario) -> Iterator[HoldBackRun]:
    """Run every schedule of the adversary, and yield each with its result."""
    leads = tuple(OmegaOutput(1, process, SECOND_LEADER) for process in range(1, scenario.n))
    case = Case(scenario, leads, OMEGA_STABILISATION_DELAYS)
    steps = 0
    while True:
        alone = HoldBack(steps, frozenset())
        yield HoldBackRun(steps, frozenset(), case, case.run(alone))
        if alone.taken < steps:
            return
        sets = chain.from_iterable(
            combinations(sorted(alone.in_flight), size + 1) for size in range(len(alone.in_flight))
        )
        for landed in map(frozenset, sets):
            yield HoldBackRun(steps, landed, case, case.run(HoldBack(steps, landed)))
        steps += 1


def _parties(entry: Entry) -> set[int]:
    """Return the processes that an event involves: both ends of a message, or else the event's own process, if any."""
    kind, process, sender, _ = describe_pending(entry)
    return {process, sender} if kind == DELIVERY else {process} - {NO_PROCESS}
