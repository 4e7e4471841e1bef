"""The simulator's entry point: run a scenario, record the schedule's choices, and replay them.

A *round* is one complete run of the protocol, and a scenario may have several. Omega is the failure detector that names
a leader to each process. It may be wrong until it *stabilises*.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import Annotated, Any, TypeVar

import msgspec

from rayrdma.laboratory.checks.ending import ends_when_finished, ends_with_clients
from rayrdma.laboratory.checks.registry import has_invariants
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Down, Fault, Pause
from rayrdma.laboratory.inputs.event_limit import EVENT_LIMIT, MAX_DEFAULT_EVENTS, simulated_event_limit
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.model.errors import UsageError
from rayrdma.system.capacity import NotEnoughMemory

from .budget import MemoryBudget, rare_collections
from .chosen_links import Loses, MessageName
from .effects import without_effect
from .kernel import BATCH_EVENTS, Kernel
from .linked_kernel import LinkedKernel
from .run import observe, round_is_over
from .schedule import Adversary, Constant, Jitter, OmegaOutput, PartitionedSchedule, Recorded, Recorder, Schedule
from .stepper import ReplayChoices, ScriptedOmega, Stepper
from .tracing import Readers, TraceKeeper
from .watchdog import Watchdog
from .world import World

K = TypeVar("K", bound=Kernel)
EVERYTHING = Readers()
MIN_DISCARDED_PROCESSES = 1000
MAX_UNCOLLECTED_BYTES = 64 * 2**20
"""A run that has grown by more collects each round's kernel at once, because that garbage counts against its budget."""


class Choices(msgspec.Struct, frozen=True, omit_defaults=True):
    """A recording of everything that a schedule chose in one round.

    Attributes:
        delays: every delay that the schedule returned, in order.
        leaderships, stabilises, detection: Omega's outputs, when it becomes accurate, and its crash detection delay.
        order: if a chooser picked the events one by one, the position that it picked each time; all delays after
            the recorded ones are then 1. None if the delays decided the order.
        events: the maximum number of events in the round.
        holds_starts: whether a pause also holds back the first step and a restart. Files up to 0.5.0 lack this field.
        shortage: why the memory budget ended the round, if it did. The replay then has no verdict either.
        drains_starts: whether the tasks that a first step makes ready run at once. Files up to 0.5.0 lack this field.
        resolution: the ticks of a delay. Files up to 0.5.0 lack this field.
        lost: with an ``order``, the messages that the links lost.
    """

    delays: list[int | float]
    leaderships: list[OmegaOutput]
    stabilises: int
    detection: int
    order: list[int] | None = None
    events: int = EVENT_LIMIT
    holds_starts: bool = False
    shortage: str = ""
    drains_starts: bool = False
    resolution: Annotated[int, msgspec.Meta(ge=1)] = 1
    lost: tuple[MessageName, ...] = ()

    @property
    def loses(self) -> Loses:
        return frozenset(self.lost).__contains__

    def schedule(self) -> Schedule:
        if self.order is not None:
            return ScriptedOmega(self.leaderships, self.stabilises, self.delays)
        return Recorded(self.delays, self.leaderships, self.stabilises, self.detection)


class SimulatedRound(msgspec.Struct, frozen=True):
    """The result of one simulated round.

    Attributes:
        observation: the `Observation` that the checks inspect.
        choices: the recording from which the round can be replayed, or None if the caller needs none.
        is_over: False if the round was cut short by the event limit or the memory budget.
        events: the number of events that were handled.
        never_struck: the faults that had no effect in this or any earlier round.
    """

    observation: Any
    choices: Choices | None
    is_over: bool
    events: int
    never_struck: list[Fault]


def has_pauses(scenario: Scenario) -> bool:
    """Return whether a scenario has pauses, so that its recording must say what they hold back."""
    return any(isinstance(fault, Pause | Down) for fault in scenario.faults)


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
    metered: Callable[[range], Iterable[int]] = iter,
    resolution: int | None = None,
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
        metered=metered,
        links=scenario.links,
        duration=scenario.duration,
        resolution=resolution,
    )


def simulate(
    scenario: Scenario,
    recorded: list[Choices] | None = None,
    by: Schedule | None = None,
    on_start: Callable[[], object] = lambda: None,
    readers: Readers = EVERYTHING,
) -> Iterator[SimulatedRound]:
    """Run the rounds of a scenario in order, and yield each result. Crashes carry over to later rounds.

    Args:
        recorded: the choices to replay, one entry per round.
        by: the schedule to use instead of the one that the scenario names. Ignored if ``recorded`` is given.
        on_start: called in each round once its processes exist, before their first step.
        readers: what the caller needs of each round.
    Raises:
        NotEnoughMemory: the processes cannot start within the `MemoryBudget`, or a replay has outgrown it.
    """
    world, network, budget = World(), Network(scenario.faults), MemoryBudget()
    missing: Sequence[Fault] = scenario.faults
    for round in range(scenario.rounds):
        if recorded is None:
            schedule = by or make_schedule(scenario, round)
        elif round < len(recorded):
            schedule = recorded[round].schedule()
        else:
            raise UsageError(f"the recording has {len(recorded)} rounds, but the run has more")
        if recorded is None and network:
            schedule = PartitionedSchedule(schedule, network, world.time)
        replayed = None if recorded is None else recorded[round]
        with rare_collections(scenario.n):
            simulated = _Round(scenario, schedule, replayed, readers, budget).run(round, world, missing, on_start)
            if budget.used > MAX_UNCOLLECTED_BYTES:
                gc.collect()
        missing = simulated.never_struck
        yield simulated


class _Round:
    """Runs one round within the memory budget. ``replayed`` holds its choices if it is a replay."""

    def __init__(
        self, scenario: Scenario, schedule: Schedule, replayed: Choices | None, readers: Readers, budget: MemoryBudget
    ) -> None:
        self._scenario, self._replayed, self._readers, self._budget = scenario, replayed, readers, budget
        self._recorder = Recorder(schedule) if readers.choices and replayed is None else None
        self._schedule = self._recorder or schedule
        self._shortage = ""

    def run(self, round: int, world: World, missing: Sequence[Fault], on_start: Callable[[], object]) -> SimulatedRound:
        """Run the round. ``missing`` are the faults that have had no effect in earlier rounds."""
        scenario, replayed = self._scenario, self._replayed
        timed = Kernel if scenario.links is None else LinkedKernel
        kind = Stepper if replayed is not None and replayed.order is not None else timed
        resolution = None if replayed is None else replayed.resolution
        kernel = create_kernel(kind, scenario, self._schedule, round, world, True, self._budget.metered, resolution)
        kernel.holds_starts = has_pauses(scenario) if replayed is None else replayed.holds_starts
        kernel.drains_starts = replayed is None or replayed.drains_starts
        keeper = TraceKeeper(kernel, self._readers, scenario.faults)
        on_start()
        with self._discarding(kernel), kernel.shared_state.guard(), Watchdog(), closing(kernel):
            choices = self._handle_events(kernel, self._supervisor(kernel, keeper))
            keeper.finish()
            observation = replace(observe(kernel), _beginning=keeper.beginning, _shortage=self._shortage)
            missing = without_effect(missing, kernel, keeper.activity)
            # A round that goes on may end at the user's limit, but its verdict must not depend on the node's memory.
            is_over = round_is_over(kernel) and not self._shortage
            return SimulatedRound(observation, choices, is_over, kernel.events, missing)

    @contextmanager
    def _discarding(self, kernel: Kernel) -> Iterator[None]:
        """Free a large kernel at the end. After Ctrl-C, the garbage collector would take many seconds for that."""
        try:
            yield
        finally:
            if len(kernel.processes) >= MIN_DISCARDED_PROCESSES:
                kernel.discard()

    def _handle_events(self, kernel: Kernel, may_continue: Callable[[], bool]) -> Choices | None:
        """Run the kernel to its end, and return the choices with which it can be replayed."""
        if (replayed := self._replayed) is not None:
            if isinstance(kernel, Stepper):
                kernel.run_with_chooser(ReplayChoices(replayed.order or ()), replayed.events, replayed.loses)
            else:
                kernel.run(replayed.events, may_continue=may_continue)
            if self._shortage:
                raise NotEnoughMemory(f"the replay was stopped: {self._shortage}")
            self._shortage = replayed.shortage
            return replayed
        scenario, protocol = self._scenario, self._scenario.protocol
        is_timed = scenario.duration is not None
        limit = MAX_DEFAULT_EVENTS if is_timed else simulated_event_limit(scenario.n, scenario.memories)
        limit = scenario.max_events or limit
        # The invariants of a built-in protocol are also checked on what follows the end of its round.
        runs_on = is_timed or (has_invariants(protocol) and not ends_with_clients(protocol))
        kernel.run(limit, ends_when_finished(protocol) and not runs_on, may_continue)
        if (recorder := self._recorder) is None:
            return None
        if not kernel.quiescent:  # a replay stops at the same event
            limit = kernel.events
        omega = list(recorder.leaderships()), recorder.stabilises, recorder.detection
        return Choices(
            recorder.delays,
            *omega,
            events=limit,
            holds_starts=kernel.holds_starts,
            shortage=self._shortage,
            drains_starts=kernel.drains_starts,
            resolution=kernel.resolution,
        )

    def _supervisor(self, kernel: Kernel, keeper: TraceKeeper) -> Callable[[], bool]:
        """Return the function that the kernel asks every few events whether to continue."""
        budget, only_beginning = self._budget, self._readers.only_beginning

        is_timed = self._scenario.duration is not None and self._scenario.max_events is None
        limit = simulated_event_limit(self._scenario.n, self._scenario.memories)
        instant, stands_since = kernel.base, 0

        def may_continue() -> bool:
            nonlocal instant, stands_since
            if is_timed:  # it would otherwise take minutes to reach its much higher limit
                if kernel.base != instant:
                    instant, stands_since = kernel.base, kernel.events
                elif kernel.events - stands_since > limit:
                    raise UsageError(f"no time has passed in {limit:,} events; give the links a latency or a CPU time")
            # The beginning must end at the same event in every repetition.
            if kernel.trace is not None and kernel.events % BATCH_EVENTS == 0:
                keeper.collect()
            if budget.is_spent():
                self._shortage = budget.describe()
                return False
            kernel.asks_after_each_event = budget.is_at_risk
            return not (only_beginning and keeper.beginning is not None)

        return may_continue
