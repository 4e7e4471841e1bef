"""Wrong usage: one clear line that names what was wrong and what would be right, and exit code 64."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from rayrdma.laboratory.experiment import Experiment, RunConfig
from rayrdma.laboratory.results.folder import RunFolder
from rayrdma.laboratory.simulator import watchdog
from rayrdma.model.errors import UsageError
from tests.cli.command import ROOT, Command

USAGE = [
    # arguments, what the line names
    (["run", "raft"], ["'raft'", "paxos, paxos-two-phase, fast-paxos, disk-paxos"]),
    (["run"], ["protocol", "rayrdma run --help"]),
    ([], ["command", "rayrdma --help"]),
    (["walk"], ["walk", "--help"]),
    (["run", "paxos", "--procs", "3"], ["--procs", "--processes"]),
    (["run", "paxos", "--processes", "many"], ["--processes", "integer"]),
    (["run", "paxos", "--processes", "0"], ["at least one process"]),
    (["run", "paxos", "--processes", "-2"], ["at least one process"]),
    (["run", "paxos", "--processes", "9" * 20], ["too many; the limit is 100,000"]),
    (["run", "disk-paxos", "--memories", "9" * 20], ["too many; the limit is 100,000"]),
    (["run", "paxos", "--byzantine", "p²:equivocate"], ["'p²:equivocate' does not specify a Byzantine process"]),
    (["run", "paxos", "--engine", "spark"], ["'spark'", "sim, ray"]),
    (["run", "paxos", "--engine", "ray", "--transport", "udp"], ["'udp'", "auto, verbs, shm, tcp, ray-channel"]),
    (["run", "paxos", "--schedule", "lazy"], ["'lazy'", "constant, jitter, adversary"]),
    (["run", "disk-paxos", "--memories", "0"], ["disk-paxos needs memories", "--memories 3"]),
    (["run", "paxos", "--memories", "-1"], ["-1 memories"]),
    (["run", "paxos", "--processes", "3", "--inputs", "a,b"], ["3 processes need 3 inputs", "2 were given"]),
    (["run", "paxos", "--inputs", "a,,c"], ["input 2 of 'a,,c' is empty"]),
    (["run", "paxos", "--inputs", "@none.txt"], ["none.txt", "No such file", "one value per line"]),
    (["run", "paxos", "--inputs", "@."], [".", "Is a directory"]),
    (["run", "paxos", "--inputs", "Z\udcfcrich,b,c"], ["'Z\\udcfcrich,b,c' is not valid UTF-8"]),
    (["run", "paxos", "--crash", "p0@noon"], ["'p0@noon'", "p0@write:2"]),
    (["run", "paxos", "--crash", "p0@jump:2"], ["'jump'", "read, write"]),
    (["run", "paxos", "--crash", "p0@write:0"], ["count from 1"]),
    (["run", "paxos", "--crash", "p7@0"], ["process 7", "p0 to p2"]),
    (["run", "paxos", "--crash", "m0@0"], ["memory 0", "none"]),
    (["run", "paxos", "--crash", "p0@0,p0@3"], ["process 0 cannot crash twice"]),
    (["run", "paxos", "--pause", "p0@9-3"], ["must end after it starts"]),
    (["run", "paxos", "--pause", "p0"], ["'p0'", "p0@3-9"]),
    (["run", "paxos", "--rounds", "0"], ["0 rounds", "at least 1"]),
    (["run", "paxos", "--engine", "ray", "--timeout", "0"], ["timeout", "more than 0"]),
    (["run", "paxos", "--engine", "ray", "--timeout", "nan"], ["timeout", "more than 0"]),
    (["run", "disk-paxos", "--register-bytes", "0"], ["0 bytes", "at least 1"]),
    (["run", "disk-paxos", "--register-bytes", "4"], ["holds 4", "--register-bytes"]),
    (["run", "paxos", "--processes-per-actor", "0"], ["--processes-per-actor 1"]),
    (["run", "none.py:Own"], ["there is no file", "none.py"]),
    (["run", "own.py"], ["add the class name", "own.py:MyProtocol"]),
    (["run", "own.py:Missing"], ["'Missing'", "Waiting, Raising"]),
    (["run", "own.py:NUMBER"], ["is not a protocol", "rayrdma.Protocol"]),
    (["run", "own.py:Empty"], ["Empty", "async def propose"]),
    (["run", "own.py:Nameless"], ["Nameless", "needs a name"]),
    (["run", "own.py:Lost"], ["no region 'nowhere'"]),
    (["run", "own.py:Beyond"], ["region 'few' has registers 0 to 1, there is no register 2"]),
    (["run", "own.txt:Own"], ["own.txt", "not a Python file"]),
    (["run", "latin.py:Own"], ["latin.py is not valid UTF-8"]),
    (["table", "--engine", "both,ray"], ["'both,ray'", "sim, ray, both"]),
    (["explore", "raft"], ["'raft'", "fast-paxos"]),
    (["explore", "paxos", "--budget", "0"], ["'0' is not a valid budget", "60s", "10000"]),
    (["explore", "paxos", "--budget", "-3s"], ["'-3s' is not a valid budget"]),
    (["explore", "paxos", "--budget", "nans"], ["'nans' is not a valid budget"]),
    (["explore", "paxos", "--budget", "soon"], ["'soon' is not a valid budget"]),
    (["explore", "paxos", "--strategy", "luck"], ["'luck'", "swarm, random"]),
    (["explore", "paxos", "--faults", "crash,rain"], ["'rain'", "crash, memory-crash, pause, byzantine, lost-comp"]),
    (["explore", "paxos", "--faults", "duplicate"], ["'duplicate'", "partition, restart"]),
    (["explore", "paxos", "--jobs", "0"], ["0 jobs", "--jobs 2"]),
    (["mutants", "paxos", "raft"], ["no mutants of 'raft'", "paxos, fast-paxos"]),
    (["mutants", "paxos", "--budget", "0s"], ["'0s' is not a valid budget"]),
    (["mutants", "paxos", "--jobs", "0"], ["0 jobs", "--jobs 2"]),
    (["explore", "paxos", "--engine", "spark"], ["'spark'", "sim, ray"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--engine", "ray"], ["one local process", "--engine"]),
    (["explore", "paxos", "--engine", "ray", "--budget", "0"], ["'0' is not a valid budget"]),
    (["explore", "paxos", "--engine", "ray", "--jobs", "0"], ["0 jobs", "--jobs 2"]),
    (["topology", "random-regular", "--processes", "5", "--degree", "3"], ["processes times degree must be even"]),
    (["topology", "random-regular", "--processes", "4", "--degree", "4"], ["degree must be 0 to 3, not 4"]),
    (["topology", "ring", "--processes", "0"], ["ring"]),
    (["topology", "möbius"], ["there is no topology 'möbius'"]),
    (["topology", "ring", "--processes", "8", "--degree", "3"], ["does not take degree"]),
    (["topology", "torus", "--sizes", "4,x"], ["comma-separated integers"]),
    (["topology", "file", "--file", "missing.gml"], ["missing.gml"]),
    (["topology", "complete", "--processes", "10000000"], ["would take about"]),
    (["topology", "petersen", "--seconds", "-1"], ["seconds"]),
    (["impossibility", "paxos"], ["paxos has none"]),
    (["impossibility", "hybrid-ben-or"], ["memories that all processes share"]),
    (["impossibility", "disk-paxos", "--processes", "1"], ["2 processes, not 1", "--processes 2"]),
    (["impossibility", "disk-paxos", "--memories", "0"], ["needs memories"]),
    (["impossibility", "raft"], ["'raft'"]),
    (["explore", "paxos", "--elections", "2"], ["--strategy exhaustive"]),
    (["explore", "paxos", "--no-reduction"], ["--strategy exhaustive"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--seed", "3"], ["omit --seed"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--jobs", "2"], ["omit --seed and --jobs"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--elections", "0"], ["--elections 1"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--processes", "0"], ["at least one process"]),
    (["explore", "paxos", "--strategy", "exhaustive", "--faults", "flood"], ["unknown kind of fault"]),
    (["replay"], ["file", "rayrdma replay --help"]),
    (["replay", "none.json"], ["none.json", "No such file", "replay.json"]),
]

EXHAUSTIVE = ("explore", "--strategy", "exhaustive")

OWN = """
import os, random, time
from rayrdma import Protocol, Region, everyone
NUMBER = 7
class Waiting(Protocol):
    name = "waiting"
    needs_memories = False
    async def propose(self, value):
        await self.process.sleep(1)
        await self.process.elected()
        self.process.decide(value)
class Raising(Waiting):
    name = "raising"
    async def propose(self, value):
        await self.process.sleep(1)
        raise KeyError("colour")
class Twice(Waiting):
    name = "twice"
    async def propose(self, value):
        self.process.decide(value)
        self.process.decide(value)
class Lost(Waiting):
    name = "lost"
    needs_memories = True
    async def propose(self, value):
        await self.process.read(0, "nowhere", 0)
class Beyond(Waiting):
    name = "beyond"
    needs_memories = True
    @classmethod
    def regions(cls, n):
        return [Region("few", registers=2, permission=everyone(n))]
    async def propose(self, value):
        await self.process.write(0, "few", 2, value)
class Looping(Waiting):
    name = "looping"
    async def propose(self, value):
        while not self.process.decided: await self.process.elected()
class Sleeping(Waiting):
    name = "sleeping"
    async def propose(self, value):
        time.sleep(600)
class Clocked(Waiting):
    name = "clocked"
    async def propose(self, value):
        self.process.note("now", time.time())
        self.process.decide("v0")
class Drawing(Waiting):
    name = "drawing"
    async def propose(self, value):
        await self.process.sleep(random.random() * 1000)
        self.process.decide("v0")
class Counting(Waiting):
    name = "counting"
    runs = 0
    async def propose(self, value):
        Counting.runs += 1
        await self.process.sleep(Counting.runs)
        self.process.decide("v0")
class Hashing(Waiting):
    name = "hashing"
    async def propose(self, value):
        self.process.note("order", list({f"colour {number}" for number in range(50)}))
        self.process.decide("v0")
class Killing(Waiting):
    name = "killing"
    async def propose(self, value):
        if os.getpid() != int(os.environ["DRIVER_PID"]):
            os._exit(3)
class Empty(Protocol):
    name = "empty"
class Nameless(Protocol):
    async def propose(self, value): ...
"""


@pytest.fixture(autouse=True)
def files(tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(OWN)
    (tmp_path / "own.txt").write_text(OWN)
    (tmp_path / "latin.py").write_text(OWN + "# Zürich", encoding="latin-1")
    (tmp_path / "broken.py").write_text("from rayrdma import Protocol\n1 / 0\n")


@pytest.mark.sampled
@pytest.mark.parametrize(("arguments", "names"), USAGE, ids=lambda value: " ".join(value) or "nothing")
def test_wrong_usage_is_one_line_and_64(rayrdma: Command, arguments: list[str], names: list[str]) -> None:
    rayrdma.fails(64, names, *arguments)


@pytest.mark.parametrize(
    ("reference", "names"),
    [
        ("own.py:Raising", ["p0's protocol raised KeyError: 'colour'", "own.py, line 16, in propose"]),
        ("own.py:Twice", ["p0 decided 'v0' and then 'v0'", "decides once"]),
        ("broken.py:Own", ["broken.py cannot be loaded: ZeroDivisionError"]),
    ],
)
def test_a_protocol_that_misbehaves_is_one_line_and_65(rayrdma: Command, reference: str, names: list[str]) -> None:
    rayrdma.fails(65, names, "run", reference)


@pytest.mark.sampled
@pytest.mark.parametrize("command", [("run",), ("explore", "--jobs", 1, "--go-on"), EXHAUSTIVE], ids=str)
@pytest.mark.parametrize(
    ("reference", "line"),
    [
        ("own.py:Looping", "while not self.process.decided: await self.process.elected()"),
        ("own.py:Sleeping", "time.sleep(600)"),
    ],
)
def test_a_protocol_that_never_gives_way_is_one_line_and_65(
    rayrdma: Command, command: tuple[object, ...], reference: str, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watchdog, "STEP_TIMEOUT_S", 0.1)
    rayrdma.fails(
        65, ("has not yielded for", "own.py, line", f"in propose: {line}", "process.sleep"), *command, reference
    )


@pytest.mark.sampled
@pytest.mark.parametrize("command", [("run",), ("explore", "--jobs", 1)], ids=str)
@pytest.mark.parametrize("reference", ["own.py:Clocked", "own.py:Drawing"])
def test_a_protocol_that_does_not_go_the_same_way_twice_is_one_line_and_65(
    rayrdma: Command, command: tuple[object, ...], reference: str
) -> None:
    finished = rayrdma(*command, reference)
    assert finished.code == 65
    line = finished.said()
    assert re.search(r"is not deterministic: event \d+ of seed \d+ was \{", line), line
    assert "Use process.rng and process.sleep" in line


@pytest.mark.sampled
@pytest.mark.parametrize("command", [("run",), ("explore", "--jobs", 1), EXHAUSTIVE], ids=str)
def test_a_protocol_that_changes_its_class_is_one_line_and_65(rayrdma: Command, command: tuple[object, ...]) -> None:
    rayrdma.fails(65, ["changes the class attribute Counting.runs", "keep state on self"], *command, "own.py:Counting")


def test_the_order_of_sets_is_another_one_in_each_process(rayrdma: Command) -> None:
    rayrdma.fails(
        65, ['event 1 of seed 0 was {"type":"Noted"'], "explore", "own.py:Hashing", "--jobs", 2, "--budget", 10
    )


def test_a_worker_that_dies_is_one_line_and_69(rayrdma: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DRIVER_PID", str(os.getpid()))
    rayrdma.fails(69, ["a worker died", "exit code 3"], "explore", "own.py:Killing", "--jobs", 2, "--budget", 10)


def test_marks_before_utf8_are_no_part_of_anything(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "marked.py").write_text(OWN, encoding="utf-8-sig")
    (tmp_path / "in.txt").write_text("a\r\nb\r\nc\r\n", encoding="utf-8-sig")
    assert rayrdma("run", "marked.py:Waiting", "--inputs", "@in.txt", "--json").json["inputs"] == ["a", "b", "c"]


def test_an_unreadable_file(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "secret.txt").write_text("a\n")
    (tmp_path / "secret.txt").chmod(0)
    if os.access(tmp_path / "secret.txt", os.R_OK):  # the superuser reads everything; take what nobody can read
        (tmp_path / "secret.txt").unlink()
        (tmp_path / "secret.txt").symlink_to("secret.txt")
    rayrdma.fails(64, ["cannot read secret.txt"], "run", "paxos", "--inputs", "@secret.txt")


def test_a_folder_that_can_not_be_written_is_the_environments_fault(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "taken").write_text("a file")
    finished = rayrdma("run", "paxos", "--out", "taken")
    assert finished.code == 74
    (said,) = finished.errors.splitlines()
    assert f"cannot write {tmp_path}/taken/paxos" in said
    assert "--out" in said


WRITING_COMMANDS = [
    *("run paxos --out", "replay file --out", "play file --out", "table --out", "explore paxos --out"),
    *("impossibility --out", "scale --topology ring --out", "tradeoff --out", "sweep paxos --out"),
    *("bench --report", "backup --storage-path actors name"),
]


@pytest.mark.parametrize("command", WRITING_COMMANDS)
@pytest.mark.parametrize("uri", ["s3://key:secret@bucket/runs", "gs://"])
def test_a_uri_as_output_is_refused_before_any_work(rayrdma: Command, tmp_path: Path, command: str, uri: str) -> None:
    finished = rayrdma(*command.split(), uri)
    assert finished.code == 64
    assert finished.said() == (
        f"output cannot be written to a URI ({uri[:2]}://...); pass a local path, and upload the files afterwards\n"
    )
    assert not list(tmp_path.glob("*:"))


def test_an_experiment_refuses_a_uri_before_its_first_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayrdma.laboratory.simulator.engine.create_kernel", lambda *_: pytest.fail("a round began"))
    with pytest.raises(UsageError, match="cannot be written to a URI"):
        Experiment("paxos", run=RunConfig(storage="s3://bucket/runs")).run()


def test_a_run_folder_refuses_a_uri_but_not_a_colon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UsageError, match="cannot be written to a URI"):
        RunFolder("s3://bucket/runs", "paxos")
    assert not list(tmp_path.glob("*:"))
    for storage in "at-12:30", "faults:none/runs", tmp_path / "s3:":
        assert RunFolder(storage, "paxos").path.is_dir()


def test_the_verdict_is_printed_although_the_run_folder_cannot_be_written(rayrdma: Command, tmp_path: Path) -> None:
    (tmp_path / "taken").write_text("a file")
    run = "run", "paxos", "--rounds", 3
    replay = "replay", "runs/paxos/latest/replay.json", "--trace"
    play = "play", ROOT / "docs/laboratory/tutorial/held_write.txt"
    for command in run, replay, play:
        expected = rayrdma(*command, "--json").json | {"folder": None, "diagram": None}
        finished = rayrdma(*command, "--json", "--out", "taken")
        assert (finished.code, finished.json) == (74, expected)
