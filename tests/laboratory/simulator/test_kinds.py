"""What may go wrong in a swarm: each kind changes runs, and shows mistakes that hide without it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import pytest

from rayrdma.laboratory.experiment import replay
from rayrdma.laboratory.faults.plan import Crash, Restart
from rayrdma.laboratory.inputs.scenario import Scenario
from rayrdma.laboratory.results.finding import record_finding
from rayrdma.laboratory.simulator.explore.case import Case
from rayrdma.laboratory.simulator.explore.choosers import AdversarialPrefix, LateTimers, PartitionChooser, RandomWalk
from rayrdma.laboratory.simulator.explore.draw import Draw, draw
from rayrdma.laboratory.simulator.explore.hunt import hunt, reproduce_from_choices
from rayrdma.laboratory.simulator.explore.pending import TIMER, describe_pending, route_of
from rayrdma.laboratory.simulator.explore.shrink import shrink
from rayrdma.laboratory.simulator.process import SimulatedProcess
from rayrdma.laboratory.simulator.schedule import Jitter, OmegaOutput
from rayrdma.laboratory.simulator.stepper import Chooser, Entry, choose_first
from rayrdma.model.protocol import Protocol
from rayrdma.model.stable import Stable
from rayrdma.model.trace import LeaderChanged, Restarted
from rayrdma.protocols import PBFT, PROTOCOLS, AlignedPaxos, DiskPaxos, ProtectedMemoryPaxos
from tests.laboratory.simulator.hidden import (
    TakesSilenceForDeath,
    TakesSilenceForNoEffect,
    TrustsClocks,
)
from tests.protocols.published import Durable

Seen = list[tuple[list[Entry], Entry]]


def case(protocol: type[Protocol], leaderships: Iterable[OmegaOutput] = ()) -> Case:
    return Case(Scenario(protocol, ("a", "b", "c"), 3 if protocol.needs_memories else 0), tuple(leaderships), 200)


def watched(choose: Chooser, seen: Seen) -> Chooser:
    """As ``choose``; and what was pending, and what was chosen."""

    def chooses(pending: Sequence[Entry]) -> int:
        choice = choose(pending)
        seen.append((list(pending), pending[choice]))
        return choice

    return chooses


# What each kind does to a run


@pytest.mark.parametrize("protocol", [DiskPaxos, AlignedPaxos])
@pytest.mark.parametrize("both", [True, False])
def test_nothing_goes_across_a_partition_before_it_heals(protocol: type[Protocol], both: bool) -> None:
    side, begins, ends = {"p0", "m0"}, 3, 15
    healed = other_way = 0
    for seed in range(20):
        seen: Seen = []
        partition = PartitionChooser(RandomWalk(f"{seed}"), side, both, begins, ends)
        course = case(protocol).run(AdversarialPrefix(watched(partition, seen), 100))
        assert (course.wrong, course.ended) == ((), True), seed
        for pending, chosen in seen[begins:ends]:
            if crosses(chosen, side, both):
                assert all(crosses(entry, side, both) for entry in pending), f"seed {seed}: something else could come"
            other_way += crosses(chosen, side, True) and not crosses(chosen, side, both)
        healed += any(crosses(chosen, side, both) for _, chosen in seen[ends:])
    assert healed > 10, "most runs are longer"
    assert (other_way == 0) == both, "a partition of one way lets the other way pass"


def crosses(entry: Entry, side: set[str], both: bool) -> bool:
    way = route_of(entry)
    return way is not None and ((way[0] in side) > (way[1] in side) or (both and (way[0] in side) < (way[1] in side)))


@pytest.mark.slow
def test_time_outs_come_early_in_some_runs_and_late_in_others() -> None:
    scenario = Scenario(PBFT, ("a", "b", "c", "d"), 0)

    def early(chooser: Callable[[str], Chooser]) -> list[int]:
        """Of each run, how many of the first 100 events are timers that need not have gone off."""
        found = []
        for seed in range(40):
            seen: Seen = []
            course = Case(scenario, stabilises=200).run(AdversarialPrefix(watched(chooser(f"{seed}"), seen), 100))
            assert (course.wrong, course.ended) == ((), True), seed
            found.append(sum(is_timer(chosen) and not all(map(is_timer, pending)) for pending, chosen in seen))
        return found

    alone, patient = early(RandomWalk), early(lambda seed: LateTimers(RandomWalk(seed), seed))
    assert min(alone) > sorted(patient)[len(patient) // 4]
    assert min(alone) < sorted(patient)[-len(patient) // 4]


def is_timer(entry: Entry) -> bool:
    return describe_pending(entry)[0] == TIMER


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=lambda protocol: protocol.name)
def test_a_protocol_elects_if_it_asks_omega(protocol: type[Protocol], monkeypatch: pytest.MonkeyPatch) -> None:
    asked = 0

    def leader(process: SimulatedProcess) -> int:
        nonlocal asked
        asked += 1
        return told(process)

    told = SimulatedProcess.leader
    monkeypatch.setattr(SimulatedProcess, "leader", leader)
    for seed in range(8):
        one = draw(protocol, seed, "swarm")
        one.run()
        assert protocol.elects or not one.case.leaderships, "what nobody asks for changes nothing"
    assert (asked > 0) == protocol.elects


def test_who_starts_anew_has_what_is_in_its_stable_storage_and_nothing_else() -> None:
    """Also if it decided before: it decides the same again, and that counts once."""
    scenario = Scenario(Durable, ("a", "b", "c"), 0, (Restart(0, 40), Restart(1, 5, writes=0)))
    course = Case(scenario, events=2_000).run()
    assert (course.wrong, course.ended) == ((), True)
    assert course.observation is not None
    trace = course.observation.trace or ()
    restarts = [(event.process, event.writes > 0) for event in trace if isinstance(event, Restarted)]
    assert restarts == [(1, False), (0, True)]
    assert sorted(decided.process for decided in course.observation.decisions) == [0, 1, 2]


# What shows only with it, or much sooner


def drawn(protocol: type[Protocol], strategy: str, kind: str | None, count: int) -> Iterator[Draw]:
    """The first so many of a strategy in which this kind is on; None: with none."""
    for seed in range(count if kind is None else 3 * count):
        one = draw(protocol, seed, strategy, [kind] if kind else [])
        if kind is None or kind in one.kinds:
            yield one


def wrong(draws: Iterable[Draw], check: str) -> list[Draw]:
    """Those in which this check says so, and each is found again by its choices alone."""
    found = []
    for one in draws:
        course = one.run()
        if any(violation.check == check for violation in course.wrong):
            finding = reproduce_from_choices(one, course)
            assert finding is not None
            assert finding.case.follow(finding.choices).wrong == finding.wrong
            found.append(one)
    return found


def test_a_partition_shows_who_takes_silence_for_death() -> None:
    assert wrong(drawn(TakesSilenceForDeath, "random", "partition", 200), "agreement")
    assert not wrong(drawn(TakesSilenceForDeath, "random", None, 200), "agreement")


def timed(draws: Iterable[Draw]) -> Iterator[Draw]:
    """Those in which every leg is in time. Where any event may come next, a timer tells nothing anyway."""
    return (one for one in draws if isinstance(one.by, Jitter))


@pytest.mark.slow
def test_a_lost_completion_shows_who_takes_silence_for_no_effect() -> None:
    assert wrong(timed(drawn(TakesSilenceForNoEffect, "swarm", "lost-completion", 600)), "agreement")
    for kind in ("memory-crash", None):
        assert not wrong(timed(drawn(TakesSilenceForNoEffect, "swarm", kind, 600)), "agreement")


def test_wrong_clocks_show_who_trusts_them() -> None:
    assert wrong(timed(drawn(TrustsClocks, "swarm", "clock-skew", 200)), "agreement")
    assert not wrong(timed(drawn(TrustsClocks, "swarm", None, 200)), "agreement")


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("protocol", "strategy", "kind"),
    [
        (TakesSilenceForDeath, "random", "partition"),
        (TakesSilenceForNoEffect, "swarm", "lost-completion"),
        (TrustsClocks, "swarm", "clock-skew"),
    ],
)
def test_what_is_found_is_kept_and_replayed(protocol: type[Protocol], strategy: str, kind: str, tmp_path: Path) -> None:
    [finding] = hunt(protocol, range(1000), strategy, [kind], only=["agreement"]).findings.values()
    assert finding is not None
    kept = record_finding(shrink(finding), tmp_path)
    assert kept is not None
    assert kept.folder is not None
    again = replay(Path(kept.folder) / "replay.json")
    assert (again.violations, again.faults) == (kept.violations, kept.faults)


def test_omega_is_not_accurate_before_the_chaos_ends() -> None:
    """Neither at the time that was planned, nor because a crash is noticed after that. It has 8 events or more."""
    scenario = Scenario(ProtectedMemoryPaxos, ("a", "b", "c"), 3, (Crash(process=0, at=2.0),))
    for seed in range(50):
        chaos = Case(scenario, stabilises=1, events=7).run(AdversarialPrefix(RandomWalk(f"{seed}"), 7))
        assert chaos.observation is not None
        assert not any(isinstance(event, LeaderChanged) for event in chaos.observation.trace or ()), seed


def test_what_is_held_back_comes_if_there_is_nothing_else() -> None:
    everything = {"p0", "p1", "p2"}
    course = case(ProtectedMemoryPaxos).run(PartitionChooser(choose_first, everything, both=True, begins=0, ends=10**6))
    assert course.ended
    assert course.observation is not None
    assert len(course.observation.decisions) == 3


def test_stable_storage_keeps_what_was_written_and_nothing_else() -> None:
    stable = Stable()
    stable.update(log=["begun"], seen=1)
    stable["log"].append("never written")
    del stable["seen"]
    stable.setdefault("term", 3)
    assert stable == {"log": ["begun", "never written"], "term": 3}
    assert stable.first(None) == {"log": ["begun"], "term": 3}
    assert stable.first(2) == {"log": ["begun"], "seen": 1}
    assert stable.first(0) == {}
