"""What a researcher says of a protocol: its parameters, what it promises, how many it needs, who attacks it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.cli.command import Command

PAXOS = """
from rayrdma import Process, Record
from rayrdma.laboratory.checks.paxos import a1_one_value_a_ballot, a3_acceptors_keep_promises
from rayrdma.protocols.paxos import PaxosTwoPhase, Prepare

class Inheriting(PaxosTwoPhase):
    '''Flexible Paxos (Howard, Malkhi, Spiegelman, OPODIS'16): quorums of both phases have to meet, and that is all.'''
    name = "inheriting"
    usual_processes = 4
    more = 1

    async def phase(self, request, answer):
        self.majority = self.process.n // 2 + (self.more if isinstance(request, Prepare) else 0)
        return await super().phase(request, answer)

class Flexible(Inheriting):
    name = "flexible"
    checks = (a1_one_value_a_ballot, a3_acceptors_keep_promises)

class ForFour(Flexible):
    name = "for-four"
    needs_processes = 4
"""
WORDS = """
from rayrdma import Record

class Secret(Record, frozen=True):
    said: str
"""
TELLS = """
from words import Secret
from rayrdma import Protocol, Record

class Word(Record, frozen=True):
    said: str
    by: list[str] = []

class Tells(Protocol):
    name = "tells"
    messages = (Word,)
    needs_memories = False
    elects = False
    byzantine = True
    secretly = False

    async def propose(self, value):
        self.process.broadcast(Secret(value) if self.secretly else Word(value))
        _, word = await self.process.receive(Word)
        self.process.decide("v0" if word.said != "a lie" else word.said)
"""
LIES = """
from rayrdma import Behaviour
from told import Word

class Lies(Behaviour):
    name = "lies"

    async def run(self, value):
        while True:
            await self.process.receive(Word)
            self.process.broadcast(Word("a lie"))
"""


@pytest.fixture(autouse=True)
def files(rayrdma: Command) -> None:
    Path("own.py").write_text(PAXOS)
    Path("words.py").write_text(WORDS)
    Path("tells.py").write_text(TELLS)


@pytest.mark.slow
def test_a_derived_protocol_says_what_it_promises(rayrdma: Command) -> None:
    found = rayrdma("explore", "own.py:Inheriting", "--budget", 500, "--jobs", 1)
    assert found.code == 1
    assert (
        "inheriting inherits this invariant; to drop it, list only the invariants that apply in 'checks'"
        in found.output
    )
    assert rayrdma("explore", "own.py:Flexible", "--budget", 100, "--jobs", 1).code == 0


@pytest.mark.slow
def test_a_parameter_has_another_value(rayrdma: Command) -> None:
    found = rayrdma("explore", "own.py:Flexible,more=0", "--budget", 2000, "--jobs", 2, "--json")
    assert found.code == 1
    (wrong,) = found.json["found"]
    assert wrong["what"][0].startswith("agreement: ")
    assert rayrdma("replay", f"{wrong['result']['folder']}/replay.json").code == 1


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        ("own.py:Flexible,less=1", "flexible has no parameter 'less'; its parameters are: "),
        ("own.py:Flexible,more=few", "'more=few' has an invalid value; use the form more=1"),
        ("paxos,more=1", "paxos has no parameters; only a protocol in your own file can take parameters"),
    ],
)
def test_a_parameter_that_makes_no_sense(rayrdma: Command, asked: str, why: str) -> None:
    refused = rayrdma("explore", asked)
    assert (refused.code, refused.output) == (64, "")
    assert why in refused.errors


def test_no_run_has_fewer_processes_than_the_protocol_needs(rayrdma: Command) -> None:
    refused = rayrdma("run", "own.py:ForFour", "--processes", 3)
    assert refused.code == 64
    assert "for-four needs 4 processes, but the run has 3 (--processes 4)" in refused.errors
    assert rayrdma("explore", "own.py:ForFour", "--budget", 50, "--jobs", 1).code == 0


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("instead", "why"),
    [
        ("checks = (lambda observation: False,)", "returned False; return a rayrdma.Violation, or None"),
        ("check = (lambda observation: None,)", "ForFour.check would never be checked; write: checks = (my_check,)"),
        ("cheks = lambda observation: None", "ForFour.cheks would never be checked; write: checks = (my_check,)"),
        ("checks = a1_one_value_a_ballot", "ForFour.checks is not a tuple of functions; write: checks = (my_check,)"),
        ("checks = (lambda observation: observation.trace.clear(),)", "raised AttributeError: 'tuple' object has no"),
        ("messages = (int,)", "int is not a message class; subclass rayrdma.Record"),
        ("messages = (Prepare)", "ForFour.messages is not a tuple of classes; write: messages = (Ask,)"),
        (
            "async def propose(self, value):\n        self.process.note('all', {object(): 3})",
            "p0's note cannot be recorded: ",
        ),
        ("tolerates = lambda n, m: Failures('one')", "return rayrdma.Failures(processes=..., memories=...) with non-"),
    ],
)
def test_what_a_protocol_says_and_nobody_understands(rayrdma: Command, instead: str, why: str) -> None:
    text = PAXOS.replace("import Process,", "import Failures, Process,").replace("needs_processes = 4", instead)
    Path("own.py").write_text(text)
    told = rayrdma("explore", "own.py:ForFour", "--jobs", 1, "--budget", 20)
    assert told.code != 0
    assert why in told.output + told.errors


@pytest.mark.slow
def test_each_kind_of_violation_is_told_once(rayrdma: Command) -> None:
    found = rayrdma("explore", "own.py:Inheriting,more=0", "--budget", 200, "--go-on", "--jobs", 1, "--json").json
    assert found["violations"] > 2
    assert len(found["found"]) == 2
    assert {what.partition(":")[0] for wrong in found["found"] for what in wrong["what"]} == {"A4", "agreement"}


@pytest.mark.slow
def test_an_attack_of_ones_own(rayrdma: Command) -> None:
    """Nothing else is tried. Files that stand beside each other can import each other's classes: the same ones."""
    Path("told.py").write_text(TELLS)  # in one process one name is imported once, from wherever it is
    Path("lies.py").write_text(LIES)
    asked = "explore", "told.py:Tells", "--budget", 200, "--jobs", 1, "--json", "--faults", "byzantine"
    assert rayrdma(*asked, "--byzantine", "silent").code == 0
    found = rayrdma(*asked, "--byzantine", "silent,lies.py:Lies").json
    (wrong,) = found["found"]
    assert [fault.partition(":")[2] for fault in wrong["result"]["faults"]] == ["lies"]
    refused = rayrdma("explore", "paxos", "--byzantine", "silent")
    assert "paxos does not tolerate Byzantine processes; remove --byzantine" in refused.errors


def test_a_message_that_was_not_declared_is_refused_in_the_simulator(rayrdma: Command) -> None:
    rayrdma.fails(65, [" sends a Secret, which its protocol does not declare"], "run", "tells.py:Tells,secretly=true")


@pytest.mark.slow
@pytest.mark.live
def test_a_message_that_was_not_declared_is_sent_nowhere_on_ray(on_ray: str, rayrdma: Command) -> None:
    assert rayrdma("run", "tells.py:Tells", "--engine", "ray").code == 0
    refused = rayrdma("run", "tells.py:Tells,secretly=true", "--engine", "ray")
    assert refused.code == 65
    assert " sends a Secret, which its protocol does not declare; add it: " in refused.errors
