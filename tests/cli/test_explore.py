"""``rayrdma explore``: a counterexample in a run folder, or nothing wrong."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayrdma.laboratory.simulator.explore.hunt import Tally
from rayrdma.laboratory.studies.exploration.exploration import Wrong, explore
from tests.cli.command import Command

BROKEN = """
from rayrdma import Protocol
from rayrdma.protocols.protected_memory_paxos import *

class Hasty(ProtectedMemoryPaxos):
    name = "hasty"

    async def at_memory(self, memory, attempt):
        '''It reads nothing, so it adopts nothing.'''
        process = self.process
        await process.change_permission(memory, SLOTS, exclusive_writer(process.id, process.n))
        slot = Slot(attempt.number, attempt.number, attempt.value)
        if await process.write(memory, SLOTS, process.id, slot) is NAK:
            attempt.nursery.cancel()

class Raising(ProtectedMemoryPaxos):
    name = "raising"

    async def lead(self, value):
        await self.process.elected()
        raise ValueError("not thought of")

class Selfish(Protocol):
    '''Its mistake is found and made smaller at once.'''
    name = "selfish"
    needs_memories = False

    async def propose(self, value):
        self.process.decide(value)
"""


@pytest.fixture
def broken() -> Path:
    file = Path("broken.py")
    file.write_text(BROKEN)
    return file


@pytest.mark.slow
def test_a_counterexample_is_kept_and_replayed(rayrdma: Command, broken: Path) -> None:
    found = rayrdma("explore", f"{broken}:Hasty", "--budget", 5000, "--jobs", 2, "--json")
    assert found.code == 1
    assert found.errors == ""
    told = found.json
    assert told["violations"] >= 1
    (smallest,) = told["found"]
    assert smallest["result"]["verdict"] == "violated"
    assert smallest["events"] <= 15
    assert set(smallest["what"]) == set(smallest["result"]["violations"])
    folder = Path(smallest["result"]["folder"])
    assert {"replay.json", "trace.jsonl", "result.json", "diagram.html"} <= {file.name for file in folder.iterdir()}
    replayed = rayrdma("replay", folder / "replay.json", "--json")
    assert replayed.code == 1
    assert replayed.json["violations"] == smallest["result"]["violations"]
    played = rayrdma("play", folder / "play.txt", "--json")
    assert played.code == 1
    assert played.json["violations"]


def test_what_was_found_is_told_in_a_few_lines(rayrdma: Command, broken: Path) -> None:
    found = rayrdma("explore", f"{broken}:Selfish", "--budget", 5000, "--jobs", 1)
    assert found.code == 1
    lines = found.output.splitlines()
    assert lines[0] == "selfish  1 wrong"
    assert "schedules" in lines[1]
    assert lines[-1].startswith(f"rayrdma replay {Path.cwd()}/runs/selfish/")


def test_a_search_goes_on_if_it_is_to(rayrdma: Command, broken: Path) -> None:
    found = rayrdma("explore", f"{broken}:Selfish", "--budget", 50, "--go-on", "--jobs", 1, "--json").json
    assert found["schedules"] == 50
    assert found["violations"] > 5


@pytest.mark.slow
def test_where_nothing_is_wrong_nothing_is_written(rayrdma: Command) -> None:
    found = rayrdma("explore", "protected-memory-paxos", "--budget", 200, "--jobs", 1)
    assert (found.code, found.errors) == (0, "")
    assert found.output.splitlines()[0] == "protected-memory-paxos  nothing wrong"
    assert not Path("runs").exists()


def test_a_protocol_that_raises_is_a_finding(rayrdma: Command, broken: Path) -> None:
    """Its play is told as far as it came."""
    found = rayrdma("explore", f"{broken}:Raising", "--budget", 500, "--jobs", 1)
    assert found.code == 1
    (what,) = (line for line in found.output.splitlines() if "ValueError: not thought of" in line)
    assert "broken.py, line" in what
    Path("play.txt").write_text(found.output[found.output.index("\nprotocol ") : found.output.index("\nrayrdma play ")])
    assert "ValueError: not thought of" in rayrdma("play", "play.txt").errors


@pytest.mark.usefixtures("rayrdma")
def test_what_was_found_is_kept_though_somebody_ends_the_search(broken: Path) -> None:
    told: list[Wrong] = []

    def interrupt(tally: Tally, seconds: float) -> None:
        if tally.findings:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        explore(f"{broken}:Selfish", jobs=1, enough=100, storage="runs", progress=interrupt, found=told.append)
    assert told
    assert all(wrong.result is not None and Path(str(wrong.result.folder)).exists() for wrong in told)


def test_what_was_found_is_told_though_it_can_not_be_written(rayrdma: Command, broken: Path) -> None:
    found = rayrdma("explore", f"{broken}:Selfish", "--budget", 5000, "--jobs", 1, "--out", broken / "runs")
    assert found.code == 74
    assert found.errors.startswith("found: ")


@pytest.mark.slow
def test_every_schedule(rayrdma: Command, broken: Path) -> None:
    found = rayrdma("explore", "protected-memory-paxos", "--strategy", "exhaustive", "--json")
    assert (found.code, found.errors) == (0, "")
    told = found.json
    assert told["finished"]
    assert (told["processes"], told["memories"], told["violations"], told["found"]) == (2, 1, 0, [])
    assert told["states"] < told["steps"] < told["schedules"]
    assert not Path("runs").exists()
    without = rayrdma("explore", "protected-memory-paxos", "--strategy", "exhaustive", "--no-reduction", "--json").json
    assert without["schedules"] > told["schedules"]
    wrong = rayrdma("explore", f"{broken}:Hasty", "--strategy", "exhaustive", "--memories", 2)
    assert wrong.code == 1
    lines = wrong.output.splitlines()
    assert lines[0] == "hasty  1 outcomes wrong"
    replayed = rayrdma("replay", lines[-1].split()[2], "--json")
    assert replayed.code == 1


def test_an_exhaustive_search_may_not_finish(rayrdma: Command) -> None:
    found = rayrdma("explore", "protected-memory-paxos", "--strategy", "exhaustive", "--processes", 3, "--budget", 100)
    assert found.code == 2
    assert found.output.splitlines()[0] == "protected-memory-paxos  unknown"
    assert "not finished" in found.output
