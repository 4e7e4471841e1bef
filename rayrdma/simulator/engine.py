"""Runs a scenario in the simulator, records its choices, and replays them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any, TypeVar

import msgspec

from rayrdma.checks.observation import Observation
from rayrdma.faults.network import Network
from rayrdma.faults.plan import Crash, Partition, Pause, Restart
from rayrdma.inputs.scenario import Scenario
from rayrdma.model.errors import UsageError

from .kernel import EVENT_LIMIT, Kernel
from .run import observe, strikes
from .schedule import Adversary, Constant, Jitter, OmegaOutput, Parted, Recorded, Recorder, Schedule
from .stepper import Follow, Given, Stepper
from .watchdog import Watchdog
from .world import World

K = TypeVar("K", bound=Kernel)


class Choices(msgspec.Struct, frozen=True, omit_defaults=True):
    """Everything that a schedule chose in one round.

    Attributes:
        order: of a run whose events were chosen one by one, which of the pending ones came next; its delays are those
            of the common case.
        events: of such a run, the most that happened.
    """

    delays: list[int]
    leaderships: list[OmegaOutput]
    stabilises: int
    detection: int
    order: list[int] | None = None
    events: int = EVENT_LIMIT

    def schedule(self) -> Schedule:
        if self.order is not None:
            return Given(self.leaderships, self.stabilises)
        return Recorded(self.delays, self.leaderships, self.stabilises, self.detection)


class SimulatedRound(msgspec.Struct, frozen=True):
    """One round: what it left, the choices that made it so, and whether it came to an end by itself.

    Attributes:
        never_struck: the crashes, restarts, pauses and partitions that have not struck, in this round or an older one.
    """

    observation: Any
    choices: Choices
    quiescent: bool
    events: int
    never_struck: list[Crash | Partition | Pause | Restart]


def make_schedule(scenario: Scenario, round: int) -> Schedule:
    """The schedule that a scenario names, seeded for one round."""
    seed = scenario.seed * 1_000_003 + round
    if scenario.schedule == "jitter":
        return Jitter(seed, scenario.n, contenders=2, until=40)
    if scenario.schedule == "adversary":
        return Adversary(seed, scenario.n, scenario.memories)
    return Constant()


def kernel_of(
    kind: type[K],
    scenario: Scenario,
    schedule: Schedule,
    round: int = 0,
    world: World | None = None,
    trace: bool = True,
) -> K:
    """The kernel for one round of a scenario."""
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
    scenario: Scenario, recorded: list[Choices] | None = None, by: Schedule | None = None
) -> Iterator[SimulatedRound]:
    """Run the rounds of a scenario one after the other; whoever crashed stays dead.

    With ``recorded``, every round makes the choices of that recording; else ``by`` chooses, if it is given, and not the
    schedule that the scenario names.
    """
    world, network = World(), Network(scenario.faults)
    missing = [fault for fault in scenario.faults if isinstance(fault, Crash | Partition | Pause | Restart)]
    for round in range(scenario.rounds):
        if recorded is None:
            schedule = by or make_schedule(scenario, round)
        elif round < len(recorded):
            schedule = recorded[round].schedule()
        else:
            raise UsageError(f"the recording has {len(recorded)} rounds, the run goes on")
        if recorded is None and network:
            schedule = Parted(schedule, network, world.time)
        recorder = Recorder(schedule)
        stepped = recorded is not None and recorded[round].order is not None
        kernel = kernel_of(Stepper if stepped else Kernel, scenario, recorder, round, world)
        with Watchdog(), closing(kernel):
            if recorded is not None and isinstance(kernel, Stepper):
                choices = recorded[round]
                kernel.run_by(Follow(choices.order or ()), choices.events)
            else:
                kernel.run()
                choices = Choices(
                    recorder.delays, list(recorder.leaderships()), recorder.stabilises, recorder.detection
                )
            observation: Observation = observe(kernel)
            missing = [fault for fault in missing if not strikes(fault, kernel)]
        yield SimulatedRound(observation, choices, kernel.quiescent, kernel.events, missing)
