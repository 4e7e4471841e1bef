"""A search that has not tested what it was asked to does not exit with 0, and only a protocol's bug is a finding."""

import json

import pytest

from rayrdma import Behaviour, Protocol, explore
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from rayrdma.model.errors import ProtocolError
from tests.cli.command import Command


class AtOnce(Protocol):
    name = "at-once"
    needs_memories = elects = False
    recovers = True

    async def propose(self, value):
        self.process.decide("v0")


@pytest.mark.parametrize(
    ("protocol", "options", "text"),
    [
        ("paxos", {"faults": ["memory-crash"]}, "no schedule has a memory-crash fault, because"),
        ("pbft", {"processes": 3, "byzantine": ["equivocate"]}, "no schedule has a byzantine fault, because"),
        ("replicated-log", {"faults": ["partition"]}, "no schedule has a partition fault; raise"),
        (AtOnce, {"faults": ["clock-skew"]}, "no schedule has a clock-skew fault; raise"),
    ],
)
def test_a_selected_fault_that_never_strikes_leaves_no_verdict(protocol, options, text):
    found = explore(protocol, 10, **options)
    assert (found.exit_code, found.untested[0][: len(text)]) == (2, text)


@pytest.mark.parametrize("kind", ["crash", "memory-crash", "pause", "lost-completion", "partition"])
def test_a_selected_fault_that_strikes_is_tested(kind):
    assert explore("disk-paxos", 200, faults=[kind]).exit_code == 0


def test_an_exhaustive_search_says_that_it_restarts_nobody():
    assert explore_all(AtOnce, faults=["crash", "restart"]).untested == [
        "no schedule has a restart fault; use --strategy swarm"
    ]


def test_the_bug_of_a_behaviour_is_no_finding():
    class Buggy(Behaviour):
        name = "buggy"

        async def run(self, value):
            raise KeyError("mine")

    with pytest.raises(ProtocolError, match="the behaviour buggy raised KeyError"):
        explore("pbft", 50, byzantine=[Buggy])


class Unusual(AtOnce):
    async def propose(self, value):
        self.process.decide({(self.process.id, 1): 2} if self.process.id else 2**127)


@pytest.mark.parametrize("strategy", ["swarm", "exhaustive"])
def test_json_has_any_finding(capsys, tmp_path, strategy):
    options = "--strategy", strategy, "--out", tmp_path, "--json", *(("--jobs", 1) if strategy == "swarm" else ())
    ran = Command(capsys)("explore", f"{__file__}:Unusual", "--budget", 10, *options)
    assert ran.code == 1
    assert json.loads(ran.output)["smallest"]["verdict"] == "violated"
