"""Derivation of a test run from a seed: the system size, the faults, Omega's outputs and the event order.

Omega is the failure detector that names a leader to each process. It may be wrong until it *stabilises*. A *chooser* is
a function that picks which pending event of the simulator happens next.
"""

from __future__ import annotations

import math
import random
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import cast

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import attacks_on, resolve_behaviour
from rayrdma.laboratory.faults.byzantine.generic import Equivocate, Garbage, GrabPermissions, SelectiveSilence, Silent
from rayrdma.laboratory.faults.byzantine.twins import Twins
from rayrdma.laboratory.faults.plan import (
    After,
    Byzantine,
    ClockSkew,
    Crash,
    Down,
    Fault,
    LostCompletion,
    Pause,
    Restart,
)
from rayrdma.laboratory.faults.tolerance import has_graph_tolerance, tolerance_on
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.links import Links
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.simulator.chosen_links import Loses, MessageName
from rayrdma.laboratory.simulator.schedule import Adversary, Jitter, OmegaOutput, Schedule, Storm
from rayrdma.laboratory.simulator.stepper import Chooser, choose_first
from rayrdma.model.graph import Graph, complete, graph_from_edges
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.regions import Value
from rayrdma.protocols.mm_robust_paxos import MMRobustPaxos

from .case import Case, CaseResult
from .choosers import AdversarialPrefix, LateTimers, PartitionChooser, RandomWalk
from .reigns import ReignChooser, draw_reigns, elections, with_clients
from .views import ViewChooser, common_case

STRATEGIES = ("swarm", "random")
SWARM_ORDERINGS = ("random", "adversary", "jitter", "reigns")
"""The ways in which the swarm strategy orders a run's events. Each way finds some known bugs much sooner than the
others do.
"""
PREFERRED_ORDERING, SEEDS_PER_PREFERRED_ORDERING = "jitter", 5
"""The way of ordering events that finds the most bugs, and its extra share: one seed in `SEEDS_PER_PREFERRED_ORDERING`
always uses it.
"""
VIEWS_PROBABILITY = 0.5
"""The fraction of seeds that use `ViewChooser`, for protocols that change leaders only through timeouts."""
REPLACED_BY_TWINS = (Silent, SelectiveSilence, Garbage, GrabPermissions, Equivocate)
"""The Byzantine behaviours that `Twins` replaces in a `ViewChooser` run.

These behaviours send little that matters, and the chooser gets the same effect by holding messages back.
"""
FAULT_FREE_REIGNS_PROBABILITY = 0.75
"""The probability that a `ReignChooser` run has no faults except restarts.

That chooser tests a series of reigns, the periods in which one process leads. Most crashes and pauses would only end a
reign early.
"""
REPEATED_STEPS_PROBABILITY = 0.4
"""The probability that, in a `ReignChooser` run, a leader can also be cut off when it repeats an earlier kind of step.
"""
EXPLORED_FAULT_KINDS = (
    "crash",
    "memory-crash",
    "pause",
    "byzantine",
    "lost-completion",
    "clock-skew",
    "partition",
    "restart",
)
"""The kinds of faults that a search can inject.

Delays and reordering are not listed because they come from the choice of events, and links do not duplicate messages
(P19, section 3). ``byzantine:equivocate,my.py:MyAttack`` restricts the Byzantine kind to the named behaviours.
"""
BYZANTINE = "byzantine"
PROCESS_OPERATIONS = ("operation", "read", "write", "permission", "swap", "send")
MAX_FAULT_TIME_DELAYS = 100
"""The upper bound, in delays, of random times: when a fault starts, how long it lasts, and when Omega stabilises."""
CRASH_AT_START_SHARE = 0.2
"""The share of the timed crashes that strike before a process's first step."""
MAX_RUN_EVENTS = 2_000
"""The maximum number of events in a run of the usual size.

The built-in logs get ten times as many. So does `MMRobustPaxos`, in which each message of Paxos is a broadcast.
"""
FAULT_KIND_PROBABILITIES = {BYZANTINE: 0.75}
"""The probability that a seed enables a kind of fault, for the kinds that do not use the default of 0.5.

Byzantine faults are enabled more often, because there are many behaviours to cover.
"""
TARGETED_ATTACK_PROBABILITY = 0.75
"""The probability of picking a Byzantine behaviour that targets this protocol, instead of a generic one."""
CLOCK_SKEW_RATES = (0.25, 0.5, 2.0, 4.0)
"""The possible rates of a skewed clock, relative to virtual time."""
ADVERSARIAL_PREFIX_EVENTS = (20, 60, 150)
"""The possible lengths, in events, of the adversarial period at the start of a run. After that period, events happen in
the order in which they are due.
"""
LOSS_RATES = (0.0, 0.03, 0.1, 0.3)
"""The shares of lost messages from which a run draws one, besides the links' own. A rate of 1% would rarely lose the
two or three messages that a bug needs, and a run without losses tests termination.
"""
LOSSY_MESSAGES = (15, 50, 200)
"""The possible numbers of messages after which a run loses no more, so that retransmissions succeed."""
DOWNTIME_PROBABILITY = 0.5
"""The probability that, on given links, a process that restarts is down for a while instead."""


class ChosenAttacks(str):
    """The Byzantine kind of fault, restricted to classes that need not be loadable from a file."""

    behaviours: Sequence[type[Behaviour]]


@dataclass(frozen=True)
class Shape:
    """The size of a system.

    Attributes:
        graph: its shared-memory graph. If None, a protocol that needs one gets a random one in each run.
        events: the maximum number of events in a run. If None, the limit grows with the system.
        has_many_faults: whether as many processes may fail as the protocol tolerates, and not just one.
    """

    n: int
    memories: int
    graph: Graph | None = None
    events: int | None = None
    has_many_faults: bool = False

    def growth(self, usual: Shape) -> int:
        """Return by which factor a run is longer than one of the protocol's usual size."""
        return math.ceil(self.n * (self.n + self.memories) / (usual.n * (usual.n + usual.memories)))

    def event_limit(self, protocol: type[Protocol], usual: Shape) -> int:
        """Return the maximum number of events in a run."""
        is_long = issubclass(protocol, ReplicatedLog | MMRobustPaxos)
        return self.events or MAX_RUN_EVENTS * (10 if is_long else 1) * self.growth(usual)


def shapes_of(protocol: type[Protocol]) -> list[Shape]:
    """Return the system sizes from which runs are drawn. The last is the protocol's usual size.

    All are small, because bugs show soonest in small systems.
    """
    usual = max(protocol.usual_processes, protocol.needs_processes)
    if protocol.needs_graph:
        return [Shape(n, n) for n in range(usual, usual + 3)]
    sizes = [usual] if protocol.byzantine else sorted({max(2, protocol.needs_processes), usual})
    sizes = [size + protocol.clients for size in sizes]
    memories = (3,) if issubclass(protocol, ReplicatedLog) else (1, 3) if protocol.needs_memories else (0,)
    return [Shape(n, count * protocol.sets) for n in sizes for count in memories]


@dataclass(frozen=True)
class Draw:
    """A run that was derived from a seed: a case, and what orders its events.

    Attributes:
        choose: the chooser that picks each next event. It is stateful, so a `Draw` can be run only once.
        by: the schedule that sets when events are due. None means that every delay is 1.
        kinds: the kinds of faults that this seed enabled and that apply to the protocol.
        has_partition: whether ``choose`` holds events back as a partition would.
        loses: picks the messages that are lost, or None if none is. It is stateful too.
    """

    case: Case
    choose: Chooser
    by: Schedule | None
    kinds: tuple[str, ...] = ()
    has_partition: bool = False
    loses: Loses | None = None

    def run(self, short: bool = False, until: float = math.inf) -> CaseResult:
        return self.case.run(self.choose, self.by, short=short, until=until, loses=self.loses)

    def struck_kinds(self, course: CaseResult, known: Container[str]) -> Iterator[str]:
        """Yield the kinds of faults that affected this draw's run, except ``known`` ones, and the behaviours."""
        if self.has_partition:
            yield "partition"
        for fault in self.case.scenario.faults:
            if isinstance(fault, Byzantine):
                yield from (BYZANTINE, f"{BYZANTINE}:{fault.does.name}") if course.misfit is None else ()
            elif (kind := _kind_of(fault)) not in known and course.has_struck(fault):
                yield kind


def _kind_of(fault: Fault) -> str:
    if isinstance(fault, Crash):
        return "crash" if fault.memory is None else "memory-crash"
    return {Pause: "pause", LostCompletion: "lost-completion", ClockSkew: "clock-skew"}.get(type(fault), "restart")


class RandomLosses:
    """Loses each of the first ``messages`` with probability ``rate``."""

    def __init__(self, rng: random.Random, rate: float, messages: int) -> None:
        self._random, self._rate, self._left = rng.random, rate, messages

    def __call__(self, name: MessageName) -> bool:
        self._left -= 1
        return self._left >= 0 and self._random() < self._rate


def draw(
    protocol: type[Protocol],
    seed: int,
    strategy: str,
    kinds: Sequence[str] = EXPLORED_FAULT_KINDS,
    shape: Shape | None = None,
    events: int | None = None,
    links: Links | None = None,
) -> Draw:
    """Derive a run from ``seed``. ``shape`` fixes the system size, and ``events`` caps the number of events.

    Each seed enables or disables each kind of fault (Groce et al., Swarm Testing, ISSTA'12), because a fault that is
    always enabled hides the bugs that appear only without it.

    Args:
        links: whether messages may be lost, and whether they stay in order. None means neither.
    """
    drawn = _draw_without_links(protocol, seed, strategy, kinds, shape, events)
    if links is None:
        return drawn
    rng, scenario = random.Random(f"links/{seed}"), drawn.case.scenario
    faults = scenario.faults
    # The other choosers place a restart themselves, and would leave a downtime until they have finished.
    if rng.random() < DOWNTIME_PROBABILITY and not isinstance(drawn.choose, ReignChooser | ViewChooser):
        faults = _with_downtime(rng, faults)
    case = replace(drawn.case, scenario=replace(scenario, faults=faults, links=links))
    rate = rng.choice((*LOSS_RATES, cast("float", links.loss))) if links.loss else 0.0
    return replace(drawn, case=case, loses=RandomLosses(rng, rate, rng.choice(LOSSY_MESSAGES)) if rate else None)


def _with_downtime(rng: random.Random, faults: tuple[Fault, ...]) -> tuple[Fault, ...]:
    """Replace a process's restarts and pauses, which must not overlap a downtime, with one downtime."""
    restart = next((fault for fault in faults if isinstance(fault, Restart)), None)
    if restart is None:
        return faults
    kept = (each for each in faults if not (isinstance(each, Restart | Pause) and each.process == restart.process))
    return *kept, Down(restart.process, restart.at, restart.at + rng.randrange(1, MAX_FAULT_TIME_DELAYS))


def _draw_without_links(
    protocol: type[Protocol], seed: int, strategy: str, kinds: Sequence[str], shape: Shape | None, events: int | None
) -> Draw:
    rng = random.Random(f"{strategy}/{seed}")
    how = rng.choice(SWARM_ORDERINGS) if strategy == "swarm" else strategy
    if strategy == "swarm" and seed % SEEDS_PER_PREFERRED_ORDERING == 0:
        how = PREFERRED_ORDERING
    if (
        strategy == "swarm"
        and changes_leaders_by_timeout(protocol)
        and random.Random(f"how/{seed}").random() < VIEWS_PROBABILITY
    ):
        how = "views"
    shapes = shapes_of(protocol)
    shape = shape or (shapes[-1] if how in ("reigns", "views") else rng.choice(shapes))
    n, memories = shape.n - protocol.clients, shape.memories
    if has_graph_tolerance(protocol) and shape.graph is None:  # the faults depend on the graph, so draw that first
        shape = replace(shape, graph=_graph(rng, n))
    tolerance = tolerance_on(protocol, shape.n, memories, shape.graph)
    enabled = tuple(
        kind
        for kind in kinds
        if rng.random() < FAULT_KIND_PROBABILITIES.get(kind.partition(":")[0], 0.5)
        and _fault_kind_applies(kind, protocol, shape, tolerance)
    )
    leaderships = list(_leaderships(rng, n) if protocol.elects else ())
    scenario = Scenario(
        protocol,
        inputs_of(protocol, [rng.randrange(2) if protocol.binary else f"v{process}" for process in range(shape.n)]),
        memories,
        tuple(_faults(rng, protocol, shape, tolerance, enabled)),
        seed,
        graph=(shape.graph or _graph(rng, n)) if protocol.needs_graph else None,
    )
    last = leaderships[-1].time if leaderships else 0
    steps = shape.event_limit(protocol, shapes[-1])
    case = Case(
        scenario,
        tuple(leaderships),
        last + rng.randrange(1, MAX_FAULT_TIME_DELAYS),
        steps if events is None else min(steps, events),
    )
    is_log = issubclass(protocol, ReplicatedLog)
    if is_log and strategy == "swarm":
        storm = Storm(seed, shape.n, memories, leaders=n)
        faults = tuple(_long_running_faults(rng, tolerance, n, memories, enabled, storm.stabilises))
        return Draw(replace(case, scenario=replace(scenario, faults=faults)), choose_first, storm, enabled)
    # Each adversarial choice scans all pending events, so that period grows only with n.
    length = rng.choice(ADVERSARIAL_PREFIX_EVENTS) * (4 if is_log else 1) * math.isqrt(shape.growth(shapes[-1]))
    match how:
        case "reigns":
            drawn = draw_reigns(rng, n, memories)
            if protocol.clients:
                drawn = [with_clients(rng, reign, range(n, shape.n)) for reign in drawn]
            named = tuple(elections(rng, drawn, n)) if protocol.elects else ()
            case = replace(case, leaderships=named, stabilises=len(drawn) + case.stabilises)
            if not protocol.byzantine and rng.random() < FAULT_FREE_REIGNS_PROBABILITY:
                victim, count = rng.randrange(n), rng.randint(1, 2) if "restart" in enabled else 0
                restarts = tuple(Restart(victim, rng.randint(1, len(drawn))) for _ in range(count))
                case = replace(case, scenario=replace(scenario, faults=restarts))
            again = bool(protocol.clients) or random.Random(f"again/{seed}").random() < REPEATED_STEPS_PROBABILITY
            return Draw(case, ReignChooser(drawn, again), None, enabled)
        case "views":
            faults = tuple(_faults_for_views(rng, scenario, enabled))
            views = ViewChooser(f"views/{seed}", shape.n, shape.n - tolerance.processes, common_case(protocol, shape.n))
            return Draw(replace(case, scenario=replace(scenario, faults=faults)), views, None, enabled)
        case "adversary" | "jitter":
            schedule = Adversary(seed, n, memories) if how == "adversary" else Jitter(seed, n, contenders=n, until=60)
            chooser = _partition(rng, choose_first, shape, length, enabled)
            return Draw(case, chooser, schedule, enabled, "partition" in enabled)
    choose: Chooser = RandomWalk(f"walk/{seed}")
    # The "random" strategy must stay purely random, so only "swarm" delays timers.
    if strategy == "swarm" and not protocol.elects:
        choose = LateTimers(choose, f"patience/{seed}")
    choose = AdversarialPrefix(_partition(rng, choose, shape, length, enabled), length)
    return Draw(case, choose, None, enabled, "partition" in enabled)


def inputs_of(protocol: type[Protocol], values: Sequence[Value]) -> tuple[Value, ...]:
    """Return one of ``values`` for each process. If there are clients, only they have an input, as in any run."""
    servers = len(values) - protocol.clients if protocol.clients else 0
    return ("",) * servers + tuple(values[servers:])


def changes_leaders_by_timeout(protocol: type[Protocol]) -> bool:
    """Return whether the protocol can change leaders only by timeouts: it has no Omega, memories or graph."""
    return not (protocol.elects or protocol.needs_memories or protocol.needs_graph)


def _faults_for_views(rng: random.Random, scenario: Scenario, kinds: Sequence[str]) -> Iterator[Fault]:
    """Yield the faults to keep in a `ViewChooser` run, which are those that it cannot emulate by holding messages back.

    These are Byzantine processes, and restarts, which are moved to the boundaries between views.
    """
    for fault in scenario.faults:
        if isinstance(fault, Byzantine):  # Behaviours that the user named ("byzantine:...") are never replaced.
            yield Byzantine(fault.process, Twins) if BYZANTINE in kinds and fault.does in REPLACED_BY_TWINS else fault
        elif isinstance(fault, Restart):
            yield Restart(fault.process, rng.randint(1, 3))


def _fault_kind_applies(kind: str, protocol: type[Protocol], shape: Shape, tolerance: Failures) -> bool:
    """Return whether this kind of fault can affect the protocol and is within what the protocol tolerates."""
    match kind.partition(":")[0]:
        case "byzantine":
            return protocol.byzantine and tolerance.processes > 0
        case "crash" | "pause":  # a paused process is indistinguishable from a crashed one
            return tolerance.processes > 0
        case "memory-crash" | "lost-completion":
            return tolerance.memories > 0
        case "partition":
            return shape.n + shape.memories > 1
        case "restart":
            return protocol.recovers
    return True


def inapplicable_kinds(protocol: type[Protocol], kinds: Sequence[str], shape: Shape | None) -> list[str]:
    """Return the kinds of faults that no run injects, because the protocol tolerates none of them."""
    applicable = set[str]()
    for each in [shape] if shape else shapes_of(protocol):
        # A run without a given graph draws one, and the complete graph tolerates the most.
        graph = each.graph or (complete(each.n) if has_graph_tolerance(protocol) else None)
        tolerance = tolerance_on(protocol, each.n, each.memories, graph)
        applicable.update(kind for kind in kinds if _fault_kind_applies(kind, protocol, each, tolerance))
    return [kind.partition(":")[0] for kind in dict.fromkeys(kinds) if kind not in applicable]


def _graph(rng: random.Random, n: int) -> Graph:
    """Return a random shared-memory graph: either complete, or with each edge present with probability 0.5."""
    if rng.random() < 0.5:
        return complete(n)
    return graph_from_edges(n, [(one, other) for one in range(n) for other in range(one) if rng.random() < 0.5])


def _leaderships(rng: random.Random, n: int) -> Iterator[OmegaOutput]:
    """Yield random outputs of Omega before it stabilises. Each leader is named to all processes or only to itself."""
    time = 0
    for _ in range(rng.randrange(5)):
        time += rng.choice((1, 2, 4, 8, 16, 30))
        leader = rng.randrange(n)
        for process in range(n) if rng.random() < 0.5 else (leader,):
            yield OmegaOutput(time, process, leader)


def _partition(rng: random.Random, choose: Chooser, shape: Shape, length: int, kinds: Sequence[str]) -> Chooser:
    if "partition" not in kinds:
        return choose
    parties = [*(f"p{process}" for process in range(shape.n)), *(f"m{memory}" for memory in range(shape.memories))]
    side = rng.sample(parties, rng.randrange(1, len(parties)))
    begins = rng.randrange(length // 2)
    return PartitionChooser(choose, side, rng.random() < 0.5, begins, rng.randrange(begins + 1, length))


def _faults(
    rng: random.Random, protocol: type[Protocol], shape: Shape, tolerance: Failures, kinds: Sequence[str]
) -> Iterator[Fault]:
    """Yield random faults that the protocol tolerates."""
    victim = rng.randrange(shape.n - protocol.clients)

    def with_others(first: int) -> list[int]:
        if not shape.has_many_faults:
            return [first]
        others = [process for process in range(shape.n - protocol.clients) if process != first]
        # Half of the runs are at the bound, where most bugs are.
        count = rng.choice((tolerance.processes, rng.randint(1, tolerance.processes)))
        return [first, *rng.sample(others, min(count - 1, len(others)))]

    if behaviours := behaviours_of(protocol, kinds):
        behaviour = _behaviour(rng, behaviours)
        first = 0 if behaviour.leads else victim if behaviour.leads is False else rng.choice((0, victim))
        yield from (Byzantine(process, behaviour) for process in with_others(first))
    elif "restart" in kinds:
        for _ in range(rng.randint(1, 3)):
            yield Restart(victim, rng.randrange(MAX_FAULT_TIME_DELAYS))
    elif "crash" in kinds:
        yield from (
            Crash(process=process, at=_crash_trigger(rng, protocol, shape.n)) for process in with_others(victim)
        )
    failures = [kind for kind in ("memory-crash", "lost-completion") if kind in kinds]
    if failures:
        for memory in rng.sample(range(shape.memories), rng.randint(1, tolerance.memories)):
            if rng.choice(failures) == "memory-crash":
                yield Crash(memory=memory, at=float(rng.randrange(MAX_FAULT_TIME_DELAYS)))
            else:  # To each affected process, lost completions look like a crashed memory.
                for process in rng.sample(range(shape.n), rng.randrange(1, shape.n + 1)):
                    yield LostCompletion(process, memory, After("operation", rng.randrange(1, 9)))
    if "pause" in kinds:
        begins = rng.randrange(MAX_FAULT_TIME_DELAYS)
        yield Pause(rng.randrange(shape.n), begins, begins + rng.randrange(1, MAX_FAULT_TIME_DELAYS))
    if "clock-skew" in kinds:
        until = rng.randrange(1, MAX_FAULT_TIME_DELAYS)
        for process in rng.sample(range(shape.n), rng.randrange(1, shape.n + 1)):
            yield ClockSkew(process, rng.choice(CLOCK_SKEW_RATES), until)


def _long_running_faults(
    rng: random.Random, tolerance: Failures, n: int, memories: int, kinds: Sequence[str], until: int
) -> Iterator[Fault]:
    """Yield faults for long-running agreement, such as a log: up to the tolerated number, at times before ``until``."""
    if "crash" in kinds:
        for process in rng.sample(range(n), rng.randint(1, tolerance.processes)):
            yield Crash(process=process, at=float(rng.randrange(until)))
    for memory in rng.sample(range(memories), tolerance.memories):
        if "memory-crash" in kinds:
            yield Crash(memory=memory, at=float(rng.randrange(until)))
        elif "lost-completion" in kinds:
            for process in rng.sample(range(n), rng.randint(1, n)):
                yield LostCompletion(process, memory, After("operation", rng.randrange(1, 40)))
    if "pause" in kinds:
        for process in range(n):
            time = rng.randrange(until)
            while time < until:
                begins, time = time, time + rng.randrange(5, 120)
                yield Pause(process, begins, time)
                time += rng.randrange(1, until)


def _crash_trigger(rng: random.Random, protocol: type[Protocol], n: int) -> float | After:
    if rng.random() < 0.5:
        time = rng.randrange(MAX_FAULT_TIME_DELAYS)
        # Many protocols send all that matters in their first step, so that only a crash before it can block them.
        return 0.0 if time >= (1 - CRASH_AT_START_SHARE) * MAX_FAULT_TIME_DELAYS else float(time)
    operation, count = rng.choice(PROCESS_OPERATIONS), rng.randrange(1, 12)
    if protocol.messages if operation == "send" else protocol.needs_memories or protocol.needs_graph:
        return After(operation, count)
    # The protocol has no such operation. Crash it before the start, or within its first broadcast or write to all.
    return After("send" if protocol.messages else "operation", count % n) if count % n else 0.0


def behaviours_of(protocol: type[Protocol], kinds: Sequence[str]) -> Sequence[type[Behaviour]]:
    """Return the Byzantine behaviours to try against the protocol, or none if ``kinds`` has no Byzantine faults."""
    kind = next((kind for kind in kinds if kind.startswith(BYZANTINE)), None)
    if kind is None or not protocol.byzantine:
        return []
    if isinstance(kind, ChosenAttacks):
        return kind.behaviours
    if named := kind.partition(":")[2]:
        return [resolve_behaviour(name) for name in named.split(",")]
    return attacks_on(protocol)


def _behaviour(rng: random.Random, behaviours: Sequence[type[Behaviour]]) -> type[Behaviour]:
    """Pick one of ``behaviours`` at random, preferring those that target this kind of protocol over generic ones."""
    directed = rng.random() < TARGETED_ATTACK_PROBABILITY
    targeted, others = (
        [behaviour for behaviour in behaviours if bool(behaviour.attacks) == made] for made in (True, False)
    )
    return rng.choice(targeted if targeted and (directed or not others) else others)
