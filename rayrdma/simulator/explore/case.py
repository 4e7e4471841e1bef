"""One run under exploration, as plain data: what is run, what Omega says, and which events are chosen."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass

from rayrdma.checks.goals import met
from rayrdma.checks.observation import Observation, Violation
from rayrdma.checks.registry import check, has_invariants
from rayrdma.faults.misfit import BehaviourMisfit
from rayrdma.faults.plan import Crash, LostCompletion
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.errors import ProtocolError, ValueTooLarge
from rayrdma.model.protocol import tolerated
from rayrdma.model.trace import Event, encode_trace
from rayrdma.simulator.engine import Choices, kernel_of
from rayrdma.simulator.process import SimulatedProcess
from rayrdma.simulator.run import observe
from rayrdma.simulator.schedule import OmegaOutput, Schedule
from rayrdma.simulator.stepper import Chooser, Follow, Given, Stepper, first
from rayrdma.simulator.watchdog import Watchdog

EVENT_LIMIT = 20_000
"""Many times what an honest run takes; a protocol may retry for ever."""
MODEL_EVERY = 8
"""One in so many seeds is held against the rules of the model, too. They hold the simulator, and take time."""
EARLY = 200
"""Events. If all decide sooner, then often by a fast path, and invariants are still to be tried by what follows."""
PROTOCOL = "protocol"
"""The name of what is wrong when a protocol did what no protocol may do; its run ends there."""


class Watching:
    """A chooser that sees what has happened so far, and not only what is pending."""

    trace: Sequence[Event] = ()


class _Short(Stepper):
    """Ends with the event in which the last correct process decides, unless that is `EARLY`, or in a slot of many."""

    all_decided = False

    def decided(self, process: SimulatedProcess) -> None:
        super().decided(process)
        if not (process.slot or self.undecided()) and (len(self.numbers) >= EARLY or not has_invariants(self.protocol)):
            self.all_decided, self.event_limit = True, 0


@dataclass(frozen=True)
class Case:
    """A run of one round that is still to be made.

    Attributes:
        leaderships: what Omega says until it ``stabilises``.
        events: the most that happen.
    """

    scenario: Scenario
    leaderships: tuple[OmegaOutput, ...] = ()
    stabilises: int = 0
    events: int = EVENT_LIMIT

    def run(
        self, choose: Chooser = first, by: Schedule | None = None, trace: bool = True, short: bool = False
    ) -> Course:
        """Run it.

        Args:
            by: the schedule that the choices deviate from, if it is not the common case.
            short: whether it may end as soon as every correct process has decided.
        """
        schedule = by or Given(self.leaderships, self.stabilises)
        stepper = kernel_of(_Short if short else Stepper, self.scenario, schedule, trace=trace)
        if isinstance(choose, Watching):
            choose.trace = stepper.trace if stepper.trace is not None else ()
        observation, goals, misfit = None, set[str](), None
        try:
            with Watchdog(), closing(stepper):
                stepper.run_by(choose, self.events)
                observation = observe(stepper)
                goals = met(observation)
                wrong = self._wrong(stepper, observation)
        except BehaviourMisfit as error:
            wrong, misfit = [], error
        except (ProtocolError, ValueTooLarge) as error:
            wrong = [Violation(PROTOCOL, str(error))]
        ended = stepper.quiescent or (isinstance(stepper, _Short) and stepper.all_decided)
        return Course(tuple(stepper.choices), stepper.numbers, observation, tuple(wrong), goals, ended, misfit)

    def _wrong(self, stepper: Stepper, observation: Observation) -> list[Violation]:
        wrong = check(observation, model=self.scenario.seed % MODEL_EVERY == 0)
        # Protocols for Byzantine processes promise no decision after such chaos: they time out so often, and broadcast
        # so many messages, and no more; and in views a process may stay one ahead of the others.
        if not wrong and self.scenario.protocol.clients and not stepper.quiescent:
            wrong.append(Violation("termination", f"after {stepper.events} events clients still wait"))
        if not wrong and observation.undecided and not self.scenario.protocol.byzantine and self._is_tolerated():
            for process, wait in observation.undecided.items():
                if not stepper.settled(process):
                    what = f"p{process} never decides: it waits for ever ({wait})"
                    if self.scenario.faults:
                        what += f", and no more failed than {self.scenario.protocol.name} says that it tolerates"
                    wrong.append(Violation("termination", what))
        return wrong

    def _is_tolerated(self) -> bool:
        """Whether no more fails than the protocol says; somebody who wrote a play may want to see what then happens."""
        scenario = self.scenario
        most = tolerated(scenario.protocol, scenario.n, scenario.memories)
        failing = [fault for fault in scenario.faults if isinstance(fault, Crash | LostCompletion)]
        memories = {fault.memory for fault in failing if fault.memory is not None}
        processes = {fault.process for fault in failing if fault.memory is None}
        return len(processes) <= most.processes and len(memories) <= most.memories

    def follow(self, choices: Sequence[int]) -> Course:
        """Run it by the choices of an earlier run."""
        return self.run(Follow(choices))

    def record(self, choices: Sequence[int]) -> Choices:
        """The choices as a replay file keeps them."""
        return Choices(
            [],
            list(self.leaderships),
            self.stabilises,
            Given.detection,
            order=list(choices),
            events=self.events,
        )


@dataclass(frozen=True)
class Course:
    """What became of a case.

    Attributes:
        numbers: of the events, in their order.
        observation: what it left; None if it ended by an error of the protocol's, or by a misfit.
        wrong: what no run may show in which no more fails than the protocol tolerates.
        ended: nothing more can happen; or it was a short run, and every correct process has decided.
        misfit: why the run was abandoned, if a behaviour of the library does not fit the protocol.
    """

    choices: tuple[int, ...]
    numbers: Sequence[int]
    observation: Observation | None
    wrong: tuple[Violation, ...]
    goals: set[str]
    ended: bool
    misfit: BehaviourMisfit | None = None

    def lines(self) -> list[bytes]:
        """The trace and its violations as lines; a run that goes the same way has the same."""
        trace = self.observation.trace if self.observation is not None else None
        return [*encode_trace(list(trace or ())).splitlines(), *(str(violation).encode() for violation in self.wrong)]
