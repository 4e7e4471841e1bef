"""The simulator's entry point: run a scenario, record the schedule's choices, and replay them.

A *round* is one complete run of the protocol, and a scenario may have several. Omega is the failure detector that names
a leader to each process. It may be wrong until it *stabilises*.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, TypeVar

import msgspec

from rayrdma.laboratory.checks.ending import ends_when_finished
from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.registry import has_invariants
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Fault, Pause
from rayrdma.laboratory.inputs.event_limit import EVENT_LIMIT
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import UsageError

from .kernel import Kernel
from .run import fault_had_effect, observe, round_is_over
from .schedule import Adversary, Constant, Jitter, OmegaOutput, PartitionedSchedule, Recorded, Recorder, Schedule
from .stepper import ReplayChoices, ScriptedOmega, Stepper
from .watchdog import Watchdog
from .world import World

K = TypeVar("K", bound=Kernel)


class Choices(msgspec.Struct, frozen=True, omit_defaults=True):
    """A recording of everything that a schedule chose in one round.

    Attributes:
        delays: every delay that the schedule returned, in order.
        leaderships, stabilises, detection: Omega's outputs, when it becomes accurate, and its crash detection delay.
        order: if a chooser picked the events one by one, the position that it picked each time; all delays are then 1.
            None if the delays decided the order.
        events: the maximum number of events in the round.
        holds_starts: whether a pause also holds back the first step and a restart. Files up to 0.5.0 lack this field.
    """

    delays: list[int]
    leaderships: list[OmegaOutput]
    stabilises: int
    detection: int
    order: list[int] | None = None
    events: int = EVENT_LIMIT
    holds_starts: bool = False

    def schedule(self) -> Schedule:
        if self.order is not None:
            return ScriptedOmega(self.leaderships, self.stabilises)
        return Recorded(self.delays, self.leaderships, self.stabilises, self.detection)


class SimulatedRound(msgspec.Struct, frozen=True):
    """The result of one simulated round.

    Attributes:
        observation: the `Observation` that the checks inspect.
        choices: the recording from which the round can be replayed.
        is_over: False if the round was cut short by the event limit.
        events: the number of events that were handled.
        never_struck: the faults that had no effect in this or any earlier round.
    """

    observation: Any
    choices: Choices
    is_over: bool
    events: int
    never_struck: list[Fault]


def has_pauses(scenario: Scenario) -> bool:
    """Return whether a scenario has pauses, so that its recording must say what they hold back."""
    return any(isinstance(fault, Pause) for fault in scenario.faults)


def make_schedule(scenario: Scenario, round: int) -> Schedule:
    """Return the schedule that the scenario names, seeded for the given round."""
    seed = scenario.seed * 1_000_003 + round
    if scenario.schedule == "jitter":
        return Jitter(seed, scenario.n, contenders=2, until=40)
    if scenario.schedule == "adversary":
        return Adversary(seed, scenario.n, scenario.memories)
    return Constant()


def create_kernel(
    kind: type[K],
    scenario: Scenario,
    schedule: Schedule,
    round: int = 0,
    world: World | None = None,
    trace: bool = True,
) -> K:
    """Create a kernel of class ``kind`` for one round of a scenario."""
    return kind(
        scenario.protocol,
        scenario.inputs,
        scenario.memories,
        schedule,
        scenario.faults,
        seed=f"{scenario.seed}/{round}",
        instance=round,
        regions=scenario.regions(),
        graph=scenario.graph,
        world=world,
        trace=trace,
    )


def simulate(
    scenario: Scenario,
    recorded: list[Choices] | None = None,
    by: Schedule | None = None,
    on_start: Callable[[], object] = lambda: None,
) -> Iterator[SimulatedRound]:
    """Run the rounds of a scenario in order, and yield each result. Crashes carry over to later rounds.

    Args:
        recorded: the choices to replay, one entry per round.
        by: the schedule to use instead of the one that the scenario names. Ignored if ``recorded`` is given.
        on_start: called in each round once its processes exist, before their first step.
    """
    world, network = World(), Network(scenario.faults)
    missing = list(scenario.faults)
    # The invariants of a built-in protocol are also checked on what follows the end of its round.
    until_finished = ends_when_finished(scenario.protocol) and not has_invariants(scenario.protocol)
    for round in range(scenario.rounds):
        if recorded is None:
            schedule = by or make_schedule(scenario, round)
        elif round < len(recorded):
            schedule = recorded[round].schedule()
        else:
            raise UsageError(f"the recording has {len(recorded)} rounds, but the run has more")
        if recorded is None and network:
            schedule = PartitionedSchedule(schedule, network, world.time)
        recorder = Recorder(schedule)
        stepped = recorded is not None and recorded[round].order is not None
        kernel = create_kernel(Stepper if stepped else Kernel, scenario, recorder, round, world)
        kernel.holds_starts = has_pauses(scenario) if recorded is None else recorded[round].holds_starts
        on_start()
        with kernel.shared_state.guard(), Watchdog(), closing(kernel):
            if recorded is not None and isinstance(kernel, Stepper):
                choices = recorded[round]
                kernel.run_with_chooser(ReplayChoices(choices.order or ()), choices.events)
            else:
                limit = scenario.event_limit if recorded is None else recorded[round].events
                kernel.run(limit, until_finished and recorded is None)
                if not kernel.quiescent:  # a replay stops at the same event
                    limit = kernel.events
                leaderships = list(recorder.leaderships())
                omega = leaderships, recorder.stabilises, recorder.detection
                choices = Choices(recorder.delays, *omega, events=limit, holds_starts=kernel.holds_starts)
            observation: Observation = observe(kernel)
            missing = [fault for fault in missing if not fault_had_effect(fault, kernel)]
            is_over = round_is_over(kernel)
        yield SimulatedRound(observation, choices, is_over, kernel.events, missing)
