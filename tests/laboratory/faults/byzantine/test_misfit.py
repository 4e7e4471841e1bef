"""A behaviour of the library that cannot run against a protocol is refused or skipped, and is never a finding."""

from __future__ import annotations

import dataclasses
import pickle
from pathlib import Path

import pytest
from rich.console import Console

from rayrdma import Behaviour, Experiment, RunConfig
from rayrdma.cli import runs
from rayrdma.laboratory import experiment
from rayrdma.laboratory.faults.byzantine import BEHAVIOURS
from rayrdma.laboratory.faults.byzantine.generic import GrabPermissions
from rayrdma.laboratory.faults.misfit import BehaviourMisfit
from rayrdma.laboratory.faults.plan import Byzantine
from rayrdma.laboratory.simulator.explore.play import read_play
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from rayrdma.laboratory.studies.exploration.exploration import explore
from rayrdma.laboratory.studies.exploration.terminal import show_exploration
from rayrdma.model.errors import ProtocolError, UsageError
from rayrdma.model.permissions import everyone
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Region
from rayrdma.model.signatures import Signed
from rayrdma.protocols.pbft import PBFT, Proposal
from rayrdma.protocols.views import VIEW_CHANGE, Certificate, Decided, Vote


class OwnChange(Record, frozen=True):
    view: int
    lock: Certificate | None


class OwnViewChange(Record, frozen=True):
    change: Signed[OwnChange]


class OwnProposal(Proposal, frozen=True):
    changes: tuple[Signed[OwnChange], ...]


class OwnChanges(PBFT):
    """A correct PBFT with view-change records of its own."""

    name = "own-changes"
    messages = (OwnProposal, Vote, OwnViewChange, Decided)
    proposal_type = OwnProposal
    change_type = OwnViewChange

    def view_change(self, view):
        return self.process.sign(VIEW_CHANGE, OwnChange(view, self.lock))


@pytest.fixture
def failing_forgery(monkeypatch):
    """Make forged-quorum raise a TypeError in its first step, which every schedule reaches."""
    monkeypatch.setattr("rayrdma.laboratory.faults.byzantine.voting.Certificate", None)


class Broken(PBFT):
    name = "broken"

    async def propose(self, value):
        await self.process.sleep(1)
        if self.process.id == 0:
            raise KeyError("a bug of the user's")


class BrokenAtOnce(PBFT):
    """Its first step runs inside the behaviour's own."""

    name = "broken"

    async def propose(self, value):
        if self.process.id == 0:
            raise KeyError("a bug of the user's")


class Tight(Protocol):
    """Its registers hold its own values, but not mutated ones. All but the first write wait in a queue."""

    name = "tight"

    @classmethod
    def regions(cls, n):
        return [dataclasses.replace(Region("cell", 1, everyone(n), of=int), register_bytes=1)]

    async def propose(self, value):
        await self.process.first(3, [self.process.write(0, "cell", 0, 1) for _ in range(3)])
        self.process.decide("v0")


@pytest.mark.slow
def test_a_search_skips_a_behaviour_that_raises_and_says_so_once():
    found = explore(OwnChanges, "150", byzantine=["omit-locks"], faults=["byzantine"], jobs=1)
    assert (found.violations, found.found, found.schedules) == (0, [], 150)
    (reason,) = found.skipped
    assert reason.startswith("the behaviour omit-locks does not fit own-changes, so choose another or write your own")
    assert "AttributeError" in reason
    console = Console(record=True)
    show_exploration(console, found)
    assert [line for line in console.export_text().splitlines() if "omit-locks" in line] == [f"  skipped: {reason}"]


@pytest.mark.usefixtures("failing_forgery")
def test_an_exhaustive_search_skips_it_and_continues_with_the_next(monkeypatch):
    monkeypatch.setattr("rayrdma.laboratory.simulator.explore.draw.attacks_on", lambda _: [BEHAVIOURS["forged-quorum"]])
    found = explore_all(OwnChanges, "50")
    assert (found.violations, found.systems) == (0, 1)
    assert found.states > 0
    (reason,) = found.skipped
    assert reason.startswith("the behaviour forged-quorum does not fit own-changes")


@pytest.mark.usefixtures("failing_forgery")
def test_a_run_and_a_play_refuse_it_in_one_line():
    line = r"^the behaviour forged-quorum does not fit own-changes, .*: it raised TypeError.*\Z"
    with pytest.raises(UsageError, match=line) as refusal:
        Experiment(OwnChanges, faults=[Byzantine(1, "forged-quorum")]).run()
    assert str(pickle.loads(pickle.dumps(refusal.value))) == str(refusal.value)  # as from an actor
    play = 'protocol pbft\ninputs ["a", "b", "c", "d"]\nbyzantine p1:forged-quorum\nand so on'
    with pytest.raises(UsageError, match=line):
        read_play(play, OwnChanges).run()


@pytest.mark.parametrize("first", [1, 1000], ids=["queued", "at once"])
def test_a_tampered_value_that_is_too_large_is_a_misfit(monkeypatch, first):
    values = iter((first, 1000, 1000))
    monkeypatch.setattr(BEHAVIOURS["selective-silence"], "writes", lambda *_: (next(values),))
    with pytest.raises(BehaviourMisfit, match=r"does not fit tight.*ValueTooLarge"):
        Experiment(Tight, faults=[Byzantine(0, "selective-silence")]).run()


@pytest.mark.parametrize("protocol", [Broken, BrokenAtOnce])
def test_an_error_of_the_protocol_behind_a_behaviour_stays_the_protocols(protocol):
    with pytest.raises(ProtocolError, match=r"^p0's protocol raised KeyError"):
        Experiment(protocol, faults=[Byzantine(0, "omit-locks")]).run()


def test_errors_of_other_pairs_are_not_hidden(monkeypatch):
    class Mine(Behaviour):
        name = "mine"

        async def run(self, value):
            raise KeyError("a bug in a behaviour")

    with pytest.raises(ProtocolError, match="a bug in a behaviour"):
        Experiment(OwnChanges, faults=[Byzantine(0, Mine)]).run()
    monkeypatch.setattr(GrabPermissions, "run", lambda self, value: BEHAVIOURS["forged-quorum"].run(self, value))
    with pytest.raises(ProtocolError, match="AssertionError"):
        Experiment("paxos", faults=[Byzantine(0, "grab")]).run()


@pytest.mark.parametrize("log", ["replicated-log", "moving-log"])
@pytest.mark.parametrize("engine", ["sim", "ray"])
def test_a_log_refuses_a_behaviour_that_breaks_it_before_anything_is_started_or_written(
    tmp_path: Path, monkeypatch, log, engine
):
    monkeypatch.setattr(experiment, "_run_live", lambda *_: pytest.fail("Ray was started"))
    run = RunConfig(engine=engine, storage=tmp_path)
    with pytest.raises(UsageError, match=rf"^{log} tolerates only crashes and cannot run with p0:flood, so use .*\Z"):
        Experiment(log, run=run, faults=[Byzantine(0, "flood")]).run()
    assert list(tmp_path.iterdir()) == []


def test_a_log_that_would_fail_in_a_later_round_is_refused_before_the_first(tmp_path: Path, monkeypatch):
    simulate = experiment.simulate

    def fail_after_one_round(scenario, **_):
        yield next(simulate(scenario))
        raise ProtocolError("p0's protocol raised KeyError")

    monkeypatch.setattr(experiment, "simulate", fail_after_one_round)
    run = Experiment("replicated-log", run=RunConfig(rounds=2, storage=tmp_path), faults=[Byzantine(1, "replay")])
    with pytest.raises(UsageError, match=r"^replicated-log tolerates only crashes.*KeyError\Z"):
        run.run(lambda *_: pytest.fail("the run has started"))
    assert list(tmp_path.iterdir()) == []


def test_a_play_of_a_log_is_refused_likewise(tmp_path: Path):
    play = tmp_path / "play.txt"
    play.write_text('protocol replicated-log\ninputs ["a", "b", "c", "d", "e"]\nbyzantine p0:flood\nand so on')
    with pytest.raises(UsageError, match=r"^replicated-log tolerates only crashes"):
        runs.play(play, out=tmp_path)


@pytest.mark.parametrize("behaviour", ["silent", "selective-silence", "equivocate", "replay", "twins"])
def test_a_log_still_runs_with_a_behaviour_that_it_survives(behaviour):
    result = Experiment("replicated-log", faults=[Byzantine(1, behaviour)]).run()
    assert result.promises == "replicated-log promises nothing if processes are Byzantine"
