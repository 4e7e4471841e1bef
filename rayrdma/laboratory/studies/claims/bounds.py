"""Measure fault tolerance: run each protocol at its claimed bound and one failure past it, under an adversary.

At the bound, every schedule (order of events) must decide. Past the bound, the run must fail and show how: it blocks
forever or, in a variant with deliberately undersized quorums, it decides two different values.

There are n processes, of which f fail, and m memories (servers of shared registers). Simulated time is measured in
delays (one-way trips).
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from rayrdma.laboratory.checks.observation import Observation
from rayrdma.laboratory.checks.registry import run_checks
from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.laboratory.faults.byzantine import attacks_on
from rayrdma.laboratory.faults.byzantine.disks import OverwritesBlocks
from rayrdma.laboratory.faults.byzantine.generic import Silent
from rayrdma.laboratory.faults.byzantine.voting import TwoProposals
from rayrdma.laboratory.faults.byzantine.worlds import TwoWorlds
from rayrdma.laboratory.faults.plan import After, Byzantine, Crash, Pause
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.results.result import BLOCKED, DECIDED, VIOLATED
from rayrdma.laboratory.results.verdict import judge
from rayrdma.laboratory.simulator.engine import simulate
from rayrdma.laboratory.simulator.schedule import Schedule
from rayrdma.laboratory.simulator.tracing import Readers
from rayrdma.model.graph import Graph
from rayrdma.model.process import Process
from rayrdma.model.protocol import Failures, Protocol
from rayrdma.model.quorums import majority
from rayrdma.model.regions import Value
from rayrdma.model.tasks import Shortfall
from rayrdma.model.trace import Crashed, Decided, Delivered, Sent
from rayrdma.protocols.aligned_paxos import AlignedPaxos
from rayrdma.protocols.broadcast import Certified
from rayrdma.protocols.disk_paxos import DiskPaxos
from rayrdma.protocols.fast_and_robust import FastAndRobust
from rayrdma.protocols.paxos import Accept, Accepted, Paxos, Promise
from rayrdma.protocols.pbft import PBFT
from rayrdma.protocols.preferential_paxos import PreferentialPaxos, PriorityPaxos
from rayrdma.protocols.protected_memory_paxos import ProtectedMemoryPaxos
from rayrdma.protocols.robust_backup import RobustBackup
from rayrdma.protocols.transmission import Transmitter

AT, PAST = "at", "past"
SLOW_RUN_STRIDE = 5
LATEST_CRASH_DELAYS = 60
"""Timed crashes happen within this many delays, because most adversarial runs have decided by then."""


class ForcedPaxos(Paxos):
    """Deliberately unsafe Paxos that accepts n - f = n/2 responses as a quorum, so that it decides at n = 2f."""

    name = "paxos-with-half-a-quorum"

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.majority = process.n // 2


class DisksAlone(DiskPaxos):
    """Disk Paxos in the pure disk model, which has no messages: a process learns the decision by leading a ballot."""

    name = "disk-paxos-without-links"

    async def propose(self, value: Value) -> None:
        await self.lead(value)

    async def commit(self) -> None:
        if await self.phase() is not None:
            self.process.decide(self.block.inp)


class PBFTPastItsBound(PBFT):
    """PBFT configured for f Byzantine processes out of only n = 3f, with the quorum sizes that safety requires."""

    name = "pbft-past-its-bound"

    @classmethod
    def tolerates(cls, n: int, m: int) -> Failures:
        return Failures(processes=n // 3)


class ForcedPBFT(PBFTPastItsBound):
    """Deliberately unsafe PBFT with quorums of n - f = 2f, so that it decides at n = 3f."""

    name = "pbft-with-quorums-of-2f"
    first_time_out = 256  # long enough that a view change on a slow network does not hide the violation

    @classmethod
    def quorum_of(cls, n: int) -> int:
        return n - cls.tolerates(n, 0).processes


def transmitter(more: int) -> type[Transmitter]:
    """Return a `Transmitter` class whose broadcast certificates need only ``n // 2 + more`` signers."""

    class Halved(Certified):
        def __init__(self, process: Process, deliver: Callable[[int, int, Any], None]) -> None:
            super().__init__(process, deliver)
            self.needed = process.n // 2 + more

    class OverHalved(Transmitter):
        broadcast = Halved

    return OverHalved


class PriorityPaxosPastItsBound(PriorityPaxos):
    """Priority Paxos for n = 2f, which waits for the inputs of only n - f = f processes."""

    def inputs_needed(self) -> int:
        return self.process.n // 2


class BackupPastItsBound(PreferentialPaxos):
    """The slow path (Preferential Paxos) of `FastAndRobustPastItsBound`, configured for n = 2f."""

    of = PriorityPaxosPastItsBound
    over = transmitter(more=1)  # needs f + 1 of n = 2f signers, so it blocks if f are silent


class FastAndRobustPastItsBound(FastAndRobust):
    """Fast & Robust configured for f Byzantine processes out of only n = 2f, with the quorums that safety requires."""

    name = "fast-and-robust-past-its-bound"
    slow = BackupPastItsBound


class ForcedBackup(RobustBackup):
    """Deliberately unsafe Robust Backup(Paxos) with quorums of f everywhere, so that it decides at n = 2f."""

    name = "robust-backup-with-quorums-of-f"
    of = ForcedPaxos
    over = transmitter(more=0)  # a certificate of f signers proves nothing: all of them may be Byzantine


@dataclass(frozen=True)
class Bound:
    """One configuration to test: a protocol, the system's size, and how many processes and memories fail.

    Attributes:
        side: ``at`` the protocol's fault tolerance bound, or one failure ``past`` it.
        expected: the verdict that every schedule must have. ``violated`` needs only one schedule with a disagreement.
        byzantine: the number of Byzantine processes. Each gets a random one of ``behaviours``.
        lawless: the ids of the Byzantine processes; empty to choose them at random.
        asleep: pauses to inject, which make a process slow.
        one_in: run only one in this many schedules, for configurations that are slow to simulate.
        graph: the shared-memory graph, if the protocol needs one.
    """

    protocol: type[Protocol]
    side: str
    processes: int
    memories: int
    crashed_processes: int
    crashed_memories: int
    expected: str
    schedule: str = "adversary"
    byzantine: int = 0
    behaviours: tuple[type[Behaviour], ...] = ()
    lawless: tuple[int, ...] = ()
    asleep: tuple[Pause, ...] = ()
    one_in: int = 1
    graph: Graph | None = field(kw_only=True, default=None)

    def schedule_of(self, seed: int) -> Schedule | None:
        """Return a custom schedule for this seed, or None to use the schedule that the scenario names."""
        return None

    def scenario(self, seed: int) -> Scenario:
        """Build the scenario for one seed. Crashes happen at random moments at the bound, and at time 0 past it."""
        rng = random.Random(f"{self.protocol.name}/{self.side}/{seed}")
        operation = "write" if self.memories else "send"
        # The probability that a crash is triggered by an operation count, which the process may never reach. It is 0 in
        # half of the schedules, so that all their crashes are timed and certain to happen.
        by_count = 0.5 * (rng.random() < 0.5)

        def moment() -> float | After:
            if self.side == PAST:
                return 0.0
            if rng.random() < by_count:  # crash between two operations of one step, which a timed crash cannot do
                return After(operation, rng.randrange(1, 9))
            return float(rng.randrange(LATEST_CRASH_DELAYS))

        failing = rng.sample(range(self.processes), self.crashed_processes + self.byzantine)
        processes, byzantine_ids = sorted(failing[: self.crashed_processes]), sorted(failing[self.crashed_processes :])
        if self.byzantine and 0 not in failing and rng.random() < 0.5:
            byzantine_ids[0] = 0  # make the first leader Byzantine more often than chance would
        byzantine_ids = list(self.lawless) or byzantine_ids
        memories = sorted(rng.sample(range(self.memories), self.crashed_memories))
        return Scenario(
            protocol=self.protocol,
            inputs=tuple(f"v{id}" for id in range(self.processes)),
            memories=self.memories,
            faults=(
                *(Crash(process=number, at=moment()) for number in processes),
                *(Crash(memory=number, at=moment()) for number in memories),
                *(Byzantine(number, rng.choice(self.behaviours)) for number in byzantine_ids),
                *self.asleep,
            ),
            seed=seed,
            schedule=self.schedule,
            graph=self.graph,
        )


def _over_memories(protocol: type[Protocol]) -> Iterator[Bound]:
    for n, m in ((2, 3), (3, 3), (5, 5)):
        yield Bound(protocol, AT, n, m, *protocol.tolerates(n, m), DECIDED)
    yield Bound(protocol, PAST, 3, 3, 3, 0, BLOCKED)
    for n, m in ((3, 3), (3, 5)):
        yield Bound(protocol, PAST, n, m, 0, majority(m), BLOCKED)


def _over_messages(protocol: type[Protocol], forced: type[Protocol]) -> Iterator[Bound]:
    for f in (1, 2, 3):
        yield Bound(protocol, AT, 2 * f + 1, 0, f, 0, DECIDED)
    for f in (1, 2, 3):
        yield Bound(protocol, PAST, 2 * f, 0, f, 0, BLOCKED)
    for f in (1, 2):
        yield Bound(forced, PAST, 2 * f, 0, 0, 0, VIOLATED, "jitter")  # jitter produces two concurrent leaders


def _over_agents() -> Iterator[Bound]:
    """Yield the cases for Aligned Paxos, which tolerates any minority of processes and memories combined.

    The last case runs Protected Memory Paxos with the same crashes, for comparison.
    """
    for processes, memories in ((2, 0), (1, 1), (0, 2)):
        yield Bound(AlignedPaxos, AT, 3, 2, processes, memories, DECIDED)
    for processes, memories in ((2, 1), (1, 2)):
        yield Bound(AlignedPaxos, PAST, 3, 2, processes, memories, BLOCKED)
    # In the next case a majority of the memories crashes, which would block the protocols in `_over_memories`.
    yield Bound(AlignedPaxos, AT, 3, 3, 0, 2, DECIDED)
    yield Bound(AlignedPaxos, AT, 3, 5, 1, 2, DECIDED)
    yield Bound(AlignedPaxos, PAST, 3, 5, 2, 2, BLOCKED)
    yield Bound(ProtectedMemoryPaxos, AT, 3, 5, 2, 2, DECIDED)


def _byzantine_disks() -> Iterator[Bound]:
    yield Bound(
        DisksAlone, PAST, 3, 3, 0, 0, VIOLATED, "jitter",
        byzantine=1, behaviours=(OverwritesBlocks,), lawless=(2,), asleep=(Pause(0, 150, 400),),
    )  # fmt: skip


def _byzantine_memories() -> Iterator[Bound]:
    attacks = attacks_on(FastAndRobust)
    for f in (1, 2):
        one_in = 1 if f == 1 else SLOW_RUN_STRIDE
        yield Bound(FastAndRobust, AT, 2 * f + 1, 3, 0, 1, DECIDED, byzantine=f, behaviours=attacks, one_in=one_in)
    for f in (2, 3):
        yield Bound(FastAndRobustPastItsBound, PAST, 2 * f, 3, 0, 0, BLOCKED, byzantine=f, behaviours=(Silent,))
    yield Bound(
        ForcedBackup, PAST, 4, 3, 0, 0, VIOLATED, "jitter",
        byzantine=2, behaviours=(TwoWorlds,), lawless=(0, 1), asleep=(Pause(3, 0, 1000),), one_in=SLOW_RUN_STRIDE,
    )  # fmt: skip


def _byzantine_messages() -> Iterator[Bound]:
    attacks = attacks_on(PBFT)
    for f in (1, 2):
        yield Bound(PBFT, AT, 3 * f + 1, 0, 0, 0, DECIDED, byzantine=f, behaviours=attacks)
    for f in (1, 2):
        yield Bound(PBFTPastItsBound, PAST, 3 * f, 0, 0, 0, BLOCKED, byzantine=f, behaviours=(Silent,))
    yield Bound(ForcedPBFT, PAST, 3, 0, 0, 0, VIOLATED, "jitter", byzantine=1, behaviours=(TwoProposals,))


GROUPS: tuple[tuple[Bound, ...], ...] = (
    tuple(_over_memories(DiskPaxos)),
    tuple(_over_messages(Paxos, ForcedPaxos)),
    tuple(_over_memories(ProtectedMemoryPaxos)),
    tuple(_byzantine_disks()),
    tuple(_byzantine_messages()),
    tuple(_byzantine_memories()),
    tuple(_over_agents()),
)
"""All configurations, in groups. A table cell needs the results of a complete group."""

BOUNDS = tuple(itertools.chain(*GROUPS))


class BoundMeasured(msgspec.Struct, frozen=True):
    """The aggregated results of all schedules of one `Bound`.

    Attributes:
        schedules: the number of schedules run, each with its own seed.
        all_crashed: the number of schedules in which every planned crash happened. In the others, a process never
            reached the operation that would have triggered its crash.
        verdicts: the number of schedules with each verdict.
        disagreements: the number of schedules in which two processes decided different values.
        why: the reason for the first schedule that did not decide cleanly. If a violation is expected, only schedules
            with a disagreement count. Empty if there was no such schedule.
        seed: the seed of the schedule that ``why`` describes, or else the first seed.
        faults: the faults injected in the schedule that ``why`` describes.
        shortfall: the first unmet quorum in ``why``, in brief; empty if there is none.
        holds: True if the outcome was the expected one.
        topology: the name of the shared-memory graph; empty if there is none.
    """

    protocol: str
    side: str
    processes: int
    memories: int
    crashed_processes: int
    crashed_memories: int
    byzantine: int
    expected: str
    schedules: int
    all_crashed: int
    verdicts: dict[str, int]
    disagreements: int
    why: str
    seed: int
    faults: list[str]
    holds: bool
    topology: str = ""
    shortfall: str = ""


def measure(bound: Bound, seeds: Sequence[int], progress: Callable[[], None] = lambda: None) -> BoundMeasured:
    """Simulate ``bound`` once per seed and aggregate the verdicts. ``progress`` is called after each run."""
    verdicts: dict[str, int] = {}
    all_crashed = disagreements = 0
    first_failure: tuple[int, str, str, list[str]] | None = None
    for seed in seeds:
        scenario = bound.scenario(seed)
        simulated = next(simulate(scenario, by=bound.schedule_of(seed), readers=Readers(choices=False)))
        observation: Observation = simulated.observation
        checked = run_checks(observation)
        violations = [each.violation for each in checked if each.violation is not None]
        cause, reason = judge(observation, checked, simulated.is_over)
        verdict = cause.verdict
        verdicts[verdict] = verdicts.get(verdict, 0) + 1
        disagreed = any(violation.check == "agreement" for violation in violations)
        disagreements += disagreed
        struck = sum(isinstance(event, Crashed) for event in observation.trace or ())
        all_crashed += struck == bound.crashed_processes + bound.crashed_memories
        if first_failure is None and verdict != DECIDED and (disagreed or bound.expected != VIOLATED):
            why = explain_disagreement(observation) if disagreed else reason
            waits = observation.undecided.values() if verdict == BLOCKED else ()
            shortfall = next((wait.brief for wait in waits if isinstance(wait, Shortfall)), "")
            first_failure = seed, why, shortfall, [str(fault) for fault in scenario.faults]
        progress()
    seed, why, shortfall, faults = first_failure or (seeds[0], "", "", [])
    return BoundMeasured(
        protocol=bound.protocol.name,
        side=bound.side,
        processes=bound.processes,
        memories=bound.memories,
        crashed_processes=bound.crashed_processes,
        crashed_memories=bound.crashed_memories,
        byzantine=bound.byzantine,
        expected=bound.expected,
        schedules=len(seeds),
        all_crashed=all_crashed,
        verdicts=verdicts,
        disagreements=disagreements,
        why=why,
        shortfall=shortfall,
        seed=seed,
        faults=faults,
        holds=disagreements > 0 if bound.expected == VIOLATED else verdicts == {bound.expected: len(seeds)},
        topology=scenario.graph.name if scenario.graph is not None else "",
    )


def explain_disagreement(observation: Observation) -> str:
    """Explain a disagreement by naming the two Paxos quorums that failed to intersect.

    If the trace contains no such pair, list the conflicting decisions instead.
    """
    accepted: dict[int, set[int]] = {}
    promised: dict[int, set[int]] = {}
    proposed: dict[int, Value] = {}
    decided: dict[int, Decided] = {}
    for event in observation.trace or ():
        if isinstance(event, Sent) and isinstance(event.message, Accept):
            proposed[event.message.ballot] = event.message.value
        elif isinstance(event, Delivered) and isinstance(event.message, Promise):
            if event.message.ballot not in proposed:  # ignore promises that arrive after the leader has proposed
                promised.setdefault(event.message.ballot, set()).add(event.sender)
        elif isinstance(event, Delivered) and isinstance(event.message, Accepted):
            accepted.setdefault(event.message.ballot, set()).add(event.sender)
        elif isinstance(event, Decided):
            for ballot, value in proposed.items():
                if value == event.value and ballot in accepted:
                    decided.setdefault(ballot, event)
    for low, high in itertools.combinations(sorted(decided), 2):
        if proposed[low] != proposed[high] and not accepted[low] & promised[high]:
            return (
                f"p{decided[low].process} decided {proposed[low]!r}, accepted by {_members(accepted[low])}; "
                f"p{decided[high].process} asked {_members(promised[high])}, who had not accepted it, "
                f"and decided {proposed[high]!r}"
            )
    first = {repr(event.value): event for event in reversed(observation.decisions)}
    return " and ".join(f"p{event.process} decided {event.value!r}" for event in first.values())


def _members(processes: set[int]) -> str:
    return f"{{{', '.join(f'p{process}' for process in sorted(processes))}}}"
