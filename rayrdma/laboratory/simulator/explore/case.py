"""One explored run as plain data: its inputs (`Case`) and its result (`CaseResult`).

A *chooser* is a function that picks which pending event of the simulator happens next. Omega is the failure detector
that names a leader to each process. It may be wrong until it *stabilises*.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

from rayrdma.laboratory.checks.ending import ends_with_clients
from rayrdma.laboratory.checks.goals import goals_met
from rayrdma.laboratory.checks.observation import Observation, Violation
from rayrdma.laboratory.checks.outcome import blocked, describe_blocked, has_used_up_rounds, must_terminate
from rayrdma.laboratory.checks.registry import (
    Checked,
    CheckFailed,
    declared_checks,
    has_invariants,
    name_of,
    run_checks,
)
from rayrdma.laboratory.faults.misfit import BehaviourFailed, BehaviourMisfit
from rayrdma.laboratory.faults.plan import Crash, Fault, LostCompletion
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.simulator.chosen_links import Loses, MessageName
from rayrdma.laboratory.simulator.determinism import trace_lines
from rayrdma.laboratory.simulator.effects import without_effect
from rayrdma.laboratory.simulator.engine import Choices, create_kernel, has_pauses
from rayrdma.laboratory.simulator.process import SimulatedProcess
from rayrdma.laboratory.simulator.run import observe, round_is_over
from rayrdma.laboratory.simulator.schedule import OmegaOutput, Schedule
from rayrdma.laboratory.simulator.stepper import Chooser, ReplayChoices, ScriptedOmega, Stepper, choose_first
from rayrdma.laboratory.simulator.watchdog import Watchdog
from rayrdma.model.consensus import CONSENSUS
from rayrdma.model.errors import NoTime, ProtocolError, RayrdmaError, ValueTooLarge
from rayrdma.model.protocol import Protocol, tolerated_failures
from rayrdma.model.shared_state import SharesState
from rayrdma.model.trace import Event, Lost

MAX_CASE_EVENTS = 20_000
"""The default event limit of a run. Far more than a normal run needs, but a protocol may retry forever."""
SEEDS_PER_MODEL_CHECK = 8
"""One seed in this many is also checked against the model's rules. Those checks test the simulator, and are slow."""
MIN_SHORT_RUN_EVENTS = 200
"""The minimum number of events before a run of a protocol with invariants may stop at its last decision.

An earlier decision often comes from a fast path, and the events after it still have to exercise the invariants.
"""
PROTOCOL_ERROR_CHECK = "protocol"
"""The check name under which a `ProtocolError` or an oversized value is reported. Either one ends the run."""


def requires_termination(protocol: type[Protocol]) -> bool:
    """Return whether a search reports a process that waits for ever.

    Byzantine-tolerant consensus promises no decision after an adversarial schedule: its timeouts and broadcasts are
    bounded in number, and one process may stay a view ahead of the others.
    """
    return not protocol.byzantine or tuple(protocol.problem) != CONSENSUS


def has_losses(observation: Observation | None) -> bool:
    """Return whether a run has lost a message. It then need not terminate, because no protocol claims that."""
    if observation is None or observation.links is None:
        return False
    return any(type(event) is Lost for event in observation.trace or ())


class TraceAwareChooser:
    """A base class for choosers that need the trace so far, as well as the pending events. `Case.run` sets it."""

    trace: Sequence[Event] = ()


class OutOfTime(Exception):
    """A run has reached its deadline, after the given number of events."""

    def __init__(self, events: int) -> None:
        self.events = events


class _TimedStepper(Stepper):
    """A stepper that raises `OutOfTime` after the `time.monotonic` deadline ``until``."""

    until = math.inf

    @property
    def event_limit(self) -> int:
        """The maximum number of events. It is read before each event, so this is where the clock is checked."""
        if time.monotonic() > self.until:
            raise OutOfTime(len(self.numbers))
        return self._max_events

    @event_limit.setter
    def event_limit(self, events: int) -> None:
        self._max_events = events


class _ShortRunStepper(_TimedStepper):
    """A stepper that stops as soon as the last correct process decides.

    It keeps running if the decision is for a later slot of a log, if a process is only settled, or if the protocol has
    invariants and fewer than `MIN_SHORT_RUN_EVENTS` events have happened.
    """

    def decided(self, process: SimulatedProcess) -> None:
        super().decided(process)
        if (not process.slot and self.all_finished() and not self.has_only_settled()) and (
            len(self.numbers) >= MIN_SHORT_RUN_EVENTS or not has_invariants(self.protocol)
        ):
            self.event_limit = 0


class _ServiceStepper(_TimedStepper):
    """A stepper that stops when a service's clients have finished, as any run does. Its servers never would."""

    @property
    def event_limit(self) -> int:
        return 0 if self.all_finished() else super().event_limit

    @event_limit.setter
    def event_limit(self, events: int) -> None:
        self._max_events = events


@dataclass(frozen=True)
class Case:
    """The inputs of a single-round run, apart from the order of its events.

    Attributes:
        leaderships: the leaders that Omega names before it stabilises.
        stabilises: the time at which Omega becomes accurate.
        events: the maximum number of events in the run.
        lost: the messages that the scenario's links lose.
        delays: those of the first legs, if the run depends on what the processes' clocks show. All others are 1.
        has_time: whether processes may read their clocks.
    """

    scenario: Scenario
    leaderships: tuple[OmegaOutput, ...] = ()
    stabilises: int = 0
    events: int = MAX_CASE_EVENTS
    lost: tuple[MessageName, ...] = ()
    delays: tuple[float, ...] = ()
    has_time: bool = True

    def run(
        self,
        choose: Chooser = choose_first,
        by: Schedule | None = None,
        trace: bool = True,
        short: bool = False,
        until: float = math.inf,
        loses: Loses | None = None,
    ) -> CaseResult:
        """Run the case, check the run, and return the result.

        Args:
            choose: the chooser that picks each next event.
            by: the schedule that sets when events are due. None means the case's own ``delays``.
            trace: whether to record a trace.
            short: whether the run may stop as soon as every correct process has decided.
            until: the deadline, as a `time.monotonic` value.
            loses: picks the messages that are lost. None means those in ``lost``.
        Raises:
            OutOfTime: the deadline has passed. The run has not been checked.
            NoTime: a process has read its clock, but the case has no time.
        """
        schedule = by or ScriptedOmega(self.leaderships, self.stabilises, self.delays)
        kind = _ServiceStepper if ends_with_clients(self.scenario.protocol) else _TimedStepper
        stepper = create_kernel(_ShortRunStepper if short else kind, self.scenario, schedule, trace=trace)
        stepper.until, stepper.has_time = until, self.has_time
        if loses is None and self.lost:
            loses = frozenset(self.lost).__contains__
        if isinstance(choose, TraceAwareChooser):
            choose.trace = stepper.trace if stepper.trace is not None else ()
        observation, goals, misfit, failure = None, set[str](), None, None
        unchecked: dict[str, str] = {}
        ended = lingers = False
        try:
            with stepper.shared_state.guard(), Watchdog(), closing(stepper):
                stepper.run_with_chooser(choose, self.events, loses)
                observation = observe(stepper)
                # Closing the stepper cancels the timers, so ask now.
                ended = round_is_over(stepper) or (short and stepper.all_finished() and not stepper.has_only_settled())
                lingers = ended and not stepper.quiescent
                lingers = lingers and (stepper.has_only_settled() if short else stepper.lingers())
                goals = goals_met(observation)
                checked = run_checks(observation, model=self.scenario.seed % SEEDS_PER_MODEL_CHECK == 0)
                wrong = self._find_violations(stepper, observation, checked)
                unchecked = {name_of(each.check): each.not_run for each in checked if each.is_required and each.not_run}
        except SharesState:  # the guard has undone the change, so a second run might not meet it
            raise
        except BehaviourMisfit as error:
            wrong, misfit = [], error
        except (ProtocolError, ValueTooLarge) as error:
            if isinstance(error, NoTime) and not self.has_time:
                raise
            is_own_check = isinstance(error, CheckFailed) and declared_checks(self.scenario.protocol)
            if is_own_check or isinstance(error, BehaviourFailed):
                failure = error
            observation, wrong = None, [Violation(PROTOCOL_ERROR_CHECK, str(error))]
        ended = ended and observation is not None
        choices, has_struck = tuple(stepper.choices), partial(self._has_struck, stepper)
        outcome = observation, tuple(wrong), goals, ended, misfit, failure, unchecked
        return CaseResult(choices, stepper.numbers, *outcome, has_struck, lingers, tuple(stepper.lost))

    def _has_struck(self, stepper: Stepper, fault: Fault) -> bool:
        return fault not in without_effect(self.scenario.faults, stepper)

    def _find_violations(self, stepper: Stepper, observation: Observation, checked: list[Checked]) -> list[Violation]:
        wrong = [each.violation for each in checked if each.violation is not None]
        protocol = self.scenario.protocol
        if has_losses(observation):
            return wrong
        # The clients of a built-in log make a fixed number of requests, for which the limit of events is ample.
        if not wrong and issubclass(protocol, ReplicatedLog) and not stepper.quiescent:
            wrong.append(Violation("termination", f"clients are still waiting after {stepper.events} events"))
        is_blocked = observation.undecided and not has_used_up_rounds(observation)
        if not wrong and is_blocked and requires_termination(protocol) and self._is_tolerated():
            claim = f", although {protocol.name} claims to tolerate these failures" if self.scenario.faults else ""
            wrong += (
                Violation("termination", describe_blocked(*each) + claim) for each in blocked(observation).items()
            )
        return wrong

    def _is_tolerated(self) -> bool:
        """Return whether the protocol claims to tolerate the scenario's failures.

        A hand-written schedule may contain more failures, and an undecided process is then not a bug.
        """
        scenario = self.scenario
        tolerance = tolerated_failures(scenario.protocol, scenario.n, scenario.memories)
        failing = [fault for fault in scenario.faults if isinstance(fault, Crash | LostCompletion)]
        memories = {fault.memory for fault in failing if fault.memory is not None}
        processes = {fault.process for fault in failing if fault.memory is None}
        return len(processes) <= tolerance.processes and len(memories) <= tolerance.memories

    def follow(self, choices: Sequence[int]) -> CaseResult:
        """Run the case with the event choices of an earlier run."""
        return self.run(ReplayChoices(choices))

    def record(self, choices: Sequence[int]) -> Choices:
        """Return the choices in the form that a replay file stores."""
        return Choices(
            list(self.delays),
            list(self.leaderships),
            self.stabilises,
            ScriptedOmega.detection,
            order=list(choices),
            events=self.events,
            holds_starts=has_pauses(self.scenario),
            drains_starts=True,
            lost=self.lost,
        )


@dataclass(frozen=True)
class CaseResult:
    """The result of running a `Case`.

    Attributes:
        choices: the position that was chosen among the pending events at each step, without trailing zeros.
        numbers: the sequence numbers of the handled events, in order.
        observation: the input of the checks. None if a protocol error or a ``misfit`` aborted the run.
        wrong: the violations found. A correct protocol has none while the failures are within its tolerance.
        goals: the names of the coverage goals that the run met.
        ended: whether the run finished: no event was left, or all have decided in a short run or one that goes on.
        misfit: the error that aborted the run if a built-in Byzantine behaviour does not fit the protocol.
        failure: an error that is no finding, such as that of a user's check. ``wrong`` lists it too, and a search
            raises it.
        unchecked: the checks that the verdict depends on and that could not run, each with the reason.
        has_struck: returns whether one of the scenario's faults affected the run.
        lingers: whether it reached its limit while its round still lingered.
        lost: the messages that its links lost.
    """

    choices: tuple[int, ...]
    numbers: Sequence[int]
    observation: Observation | None
    wrong: tuple[Violation, ...]
    goals: set[str]
    ended: bool
    misfit: BehaviourMisfit | None = None
    failure: RayrdmaError | None = None
    unchecked: Mapping[str, str] = field(default_factory=dict)
    has_struck: Callable[[Fault], bool] = field(default=lambda fault: False, compare=False, repr=False)
    lingers: bool = False
    lost: tuple[MessageName, ...] = ()

    @property
    def completed(self) -> bool:
        """Whether the run ended without a process that is blocked, and with a decision if it needed one."""
        if not self.ended or (observation := self.observation) is None or blocked(observation):
            return False
        return bool(observation.decisions) or not (observation.protocol.decides and must_terminate(observation))

    def lines(self) -> list[bytes]:
        """Return the trace and the violations, for comparing two runs that should be identical."""
        trace = self.observation.trace if self.observation is not None else None
        return [*trace_lines(trace or ()), *(str(violation).encode() for violation in self.wrong)]
