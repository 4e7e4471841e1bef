"""`rayrdma.explore` takes a system, and passes a protocol only for what its runs have shown."""

import pytest

from rayrdma import (
    Behaviour,
    Byzantine,
    Crash,
    Failures,
    Protocol,
    ProtocolError,
    Record,
    Region,
    UsageError,
    everyone,
    explore,
    k_set_agreement,
    make_topology,
    reliable_broadcast,
    sometimes,
)
from rayrdma.laboratory.inputs.reference import resolve
from rayrdma.laboratory.simulator.explore.draw import draw
from rayrdma.laboratory.studies.exploration import exploration
from rayrdma.laboratory.studies.exploration.system import choose_shape
from rayrdma.protocols.hybrid_ben_or import HybridBenOr
from tests.cli.command import Command
from tests.laboratory.checks.cases import PROBLEMS


@pytest.fixture(autouse=True)
def short_shrinking(monkeypatch):
    monkeypatch.setattr(exploration, "SHRINK_TIMEOUT_S", 0.1)


class Retry(Record, frozen=True):
    pass


class Livelock(Protocol):
    name = "livelock"
    needs_memories = elects = False
    messages = (Retry,)

    async def propose(self, value):
        while True:
            self.process.broadcast(Retry())
            await self.process.receive(Retry)
            await self.process.sleep(5)


class RareLivelock(Livelock):
    async def propose(self, value):
        if self.process.id == 0 and self.process.rng.random() < 0.2:
            await super().propose(value)
        self.process.decide("v0")


class Helpful(Livelock):
    goes_on = True

    async def propose(self, value):
        self.process.decide("v0")
        await super().propose(value)


class Slow(Livelock):
    async def propose(self, value):
        for _ in range(100):
            await self.process.sleep(1)
        self.process.decide("v0")


@pytest.mark.parametrize("strategy", [("--max-events", 50), ("--strategy", "exhaustive")], ids=["swarm", "exhaustive"])
def test_a_livelock_does_not_exit_with_0(capsys, tmp_path, strategy):
    ran = Command(capsys)("explore", f"{__file__}:Livelock", "--budget", 10, "--jobs", 1, *strategy, "--out", tmp_path)
    assert ran.code == 2
    assert "livelock  unknown" in ran.output
    assert "look for a livelock" in " ".join(ran.output.split())


def test_one_endless_run_without_faults_is_enough():
    found = explore(RareLivelock, 30, faults=(), max_events=50)
    assert (found.verdict, found.ended > 0) == ("unknown", True)
    assert "had not ended after 1,000 events" in found.untested[0]


@pytest.mark.parametrize("protocol", [Helpful, Slow])
def test_a_run_has_terminated_if_all_decide_however_late_and_whatever_follows(protocol):
    found = explore(protocol, 5, faults=(), max_events=50)
    assert (found.verdict, found.exit_code, found.ended) == ("done", 0, 5)


def test_a_state_that_no_run_reaches_gives_no_verdict():
    @sometimes
    def p2_wins(observation):
        return any(each.value == "v2" for each in observation.decisions)

    found = explore(type("Goal", (BreaksAtSix,), {"checks": (p2_wins,)}), 5)
    assert (found.verdict, found.exit_code, found.goals["p2 wins"]) == ("unknown", 2, 0)
    assert found.untested == ["no run reached the state 'p2 wins'; it is unreachable, or needs a larger search"]


@pytest.mark.parametrize(
    ("file", "correct", "mutant", "check"),
    [
        ("set_agreement.py", "TwoSet", "ThreeAnnouncers", "k agreement"),
        ("commit.py", "SwapCommit", "GivesUp", "agreement"),
        ("broadcast.py", "Bracha", "FewEchoes", "agreement"),
    ],
)
def test_the_example_of_a_problem_passes_and_its_mutant_is_caught(file, correct, mutant, check):
    assert explore(f"{PROBLEMS}/{file}:{correct}", 150).verdict == "done"
    assert explore(f"{PROBLEMS}/{file}:{mutant}", 500).wrong[0].startswith(f"{check}:")


def test_a_broadcast_that_reaches_only_some_is_caught_with_an_attack_given_as_a_class():
    class Gullible(Livelock):
        problem = reliable_broadcast()
        byzantine = True

        async def propose(self, value):
            if self.process.id == 0:
                self.process.broadcast(Retry())
            await self.process.receive(Retry, sender=0)
            self.process.decide("v0")

    class OnlyOne(Behaviour):
        name = "only-one"
        leads = True

        async def run(self, value):
            self.process.send(1, Retry())

    assert explore(Gullible, 50, faults=(), byzantine=[OnlyOne]).wrong[0].startswith("termination: p2 never decides")


def test_a_search_uses_the_chosen_graph_with_as_many_crashes_as_are_tolerated():
    petersen = make_topology("petersen")
    shape = choose_shape(HybridBenOr, None, None, petersen)
    scenarios = [draw(HybridBenOr, seed, "random", ["crash"], shape).case.scenario for seed in range(30)]
    assert {scenario.graph for scenario in scenarios} == {petersen.graph()}
    crashes = [sum(isinstance(fault, Crash) for fault in scenario.faults) for scenario in scenarios]
    assert max(crashes) == HybridBenOr.tolerates(10, 10).processes
    assert explore(HybridBenOr, 3, topology=petersen).verdict == "done"


def test_a_search_uses_the_chosen_size_with_as_many_byzantine_processes_as_are_tolerated():
    pbft = resolve("pbft")
    drawn = [draw(pbft, seed, "random", shape=choose_shape(pbft, 7, None, None)).case.scenario for seed in range(20)]
    assert {(each.n, sum(isinstance(fault, Byzantine) for fault in each.faults)) for each in drawn} == {
        (7, count) for count in range(3)
    }


def test_a_bug_that_needs_a_larger_system_is_found_there(capsys, tmp_path):
    options = "explore", f"{__file__}:BreaksAtSix", "--budget", 5, "--jobs", 1, "--out", tmp_path, "--json"
    assert Command(capsys)(*options).code == 0
    assert Command(capsys)(*options, "--processes", 6).json["smallest"]["processes"] == 6


class BreaksAtSix(Livelock):
    async def propose(self, value):
        self.process.decide(f"v{self.process.id // 5}")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"processes": 10**6}, "at most 32 processes"),
        ({"topology": make_topology("petersen")}, "omit the topology"),
        ({"topology": "petersen"}, "make_topology"),
        ({"faults": "crash"}, "pass a list"),
        ({"processes": "3"}, "an integer"),
    ],
)
def test_an_impossible_system_is_refused(options, text):
    with pytest.raises(UsageError, match=text):
        explore("paxos", 1, **options)


def test_goals_with_one_name_do_not_hide_each_other():
    goals = tuple(sometimes(lambda observation, n=n: observation.n > n) for n in (99, 0))
    assert explore(type("Goals", (BreaksAtSix,), {"checks": goals}), 3).verdict == "unknown"


def test_a_check_that_raises_is_an_error_and_no_violation():
    with pytest.raises(ProtocolError, match="the check <lambda> of livelock raised AttributeError"):
        explore(type("Typo", (BreaksAtSix,), {"checks": (lambda observation: observation.tracee,)}), 3)


@pytest.mark.parametrize("attributes", [{"goes_on": False}, {"checks": (lambda observation: None,)}])
def test_a_run_must_end_after_its_decisions_unless_it_goes_on_without_own_checks(attributes):
    assert explore(type("Busy", (Helpful,), attributes), 3, max_events=20).verdict == "unknown"


def test_a_best_effort_broadcast_is_caught():
    class BestEffort(Livelock):
        problem = reliable_broadcast()

        async def propose(self, value):
            if self.process.id == 0:
                self.process.broadcast(Retry())
            await self.process.receive(Retry)
            self.process.decide("v0")

    assert explore(BestEffort, 500).wrong[0].startswith("termination:")


def test_a_poll_that_a_tolerated_crash_makes_endless_gives_no_verdict():
    class Poll(Protocol):
        name = "poll"
        elects = False
        regions = classmethod(lambda cls, n: [Region("value", 1, everyone(n))])
        tolerates = classmethod(lambda cls, n, m: Failures(processes=1))

        async def propose(self, value):
            if self.process.id == 0:
                await self.process.write(0, "value", 0, value)
            while (found := await self.process.read(0, "value", 0)) is None:
                pass
            self.process.decide(found)

    assert explore(Poll, 500, faults=["crash"], max_events=100).verdict == "unknown"


@pytest.mark.parametrize(("problem", "verdict"), [(Protocol.problem, "unknown"), (k_set_agreement(2), "violated")])
def test_a_byzantine_protocol_that_never_decides_does_not_pass(problem, verdict):
    async def propose(self, value):
        await self.process.event()

    stuck = type("Stuck", (Livelock,), {"byzantine": True, "problem": problem, "propose": propose})
    assert explore(stuck, 5, faults=()).verdict == verdict
