"""A protocol that depends on the hash seed is either replayed, or refused with that cause."""

import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import rayrdma
from rayrdma import Experiment, Protocol, ProtocolError, Record, RunConfig, ScalingConfig
from rayrdma.laboratory.results.replay import NotReproduced
from rayrdma.laboratory.studies.exploration.exhaustion import explore_all
from tests.cli.command import environment

pytestmark = pytest.mark.slow
CAUSE = "depends on the order of a set or on hash"
SOURCE = """
import threading
import rayrdma

NAMES = [*{f"v{id}" for id in range(15)}]
LOCK = threading.Lock()

class Early(rayrdma.Protocol):
    name = "early"
    needs_memories = elects = False
    problem = ()

    async def propose(self, value):
        with LOCK:
            self.process.decide(",".join(NAMES))

class Pair(Early):
    async def propose(self, value):
        self.process.decide(next(iter({"v0", "v1"})))
"""
SCRIPT = """
import rayrdma

class Mine(rayrdma.Protocol):
    name = "mine"
    needs_memories = elects = False
    problem = ()

    async def propose(self, value):
        print("proposing")
        self.process.decide(",".join({order}({{f"v{{id}}" for id in range(15)}})))

print(rayrdma.Experiment(Mine, ["a"]).run().verdict)
"""


class Vote(Record, frozen=True):
    value: str


class InSetOrder(Protocol):
    name = "in-set-order"
    messages = (Vote,)
    needs_memories = elects = False

    async def propose(self, value):
        for vote in {f"vote {number}" for number in range(15)}:
            self.process.send(0, Vote(vote))
        self.process.decide("v0")


def python(folder, *arguments, hash_seed="random", source=None):
    command = [sys.executable, *arguments]
    env = environment(PYTHONHASHSEED=str(hash_seed))
    return subprocess.run(command, cwd=folder, env=env, input=source, capture_output=True, text=True, check=False)


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", sys.path[:])
    (tmp_path / "hashing.py").write_text(SOURCE)
    return tmp_path / "hashing.py"


@pytest.mark.parametrize(
    "start",
    [
        lambda: Experiment(InSetOrder, scaling=ScalingConfig(15)).run(),
        lambda: rayrdma.explore(InSetOrder, 5),
        lambda: explore_all(InSetOrder, "5"),
    ],
    ids=["run", "explore", "exhaustive"],
)
def test_a_class_that_depends_on_the_order_of_a_set_is_refused(start):
    with pytest.raises(ProtocolError, match=f"in-set-order is not deterministic: event .*{CAUSE}"):
        start()


@pytest.mark.parametrize("hash_seed", [0, 1, "random"])
def test_a_set_that_is_read_while_the_file_loads_counts_too(file, hash_seed):
    finished = python(file.parent, "-m", "rayrdma", "run", "hashing.py:Early", hash_seed=hash_seed)
    assert (finished.returncode, CAUSE in finished.stderr, finished.stderr.count("\n")) == (65, True, 1)


def test_a_run_that_is_accepted_by_chance_is_replayed_with_any_hash_seed(file):
    order = "-c", "print(*{'v0', 'v1'})"
    first, *others = (python(file.parent, *order, hash_seed=seed).stdout for seed in range(8))
    alike, unlike = 1 + others.index(first), 1 + [each == first for each in others].index(False)
    run = "-m", "rayrdma", "run", "hashing.py:Pair", "--json"
    assert CAUSE in python(file.parent, *run, hash_seed=unlike).stderr
    recorded = json.loads(python(file.parent, *run, hash_seed=alike).stdout)
    replay = "-m", "rayrdma", "replay", Path(recorded["folder"], "replay.json"), "--json", "--trace"
    replayed = json.loads(python(file.parent, *replay, hash_seed=unlike).stdout)
    assert replayed["decisions"] == recorded["decisions"]
    assert (file.parent / replayed["diagram"]).exists()


def test_the_replay_of_an_unchecked_recording_names_the_cause(file):
    record = (
        "import rayrdma, rayrdma.laboratory.experiment as e; e.check_repeatable = lambda *_, **__: None;"
        "rayrdma.Experiment('hashing.py:Early', run=rayrdma.RunConfig(storage='.')).run()"
    )
    assert python(file.parent, "-c", record, hash_seed=99).returncode == 0
    with pytest.raises(NotReproduced, match=CAUSE):
        rayrdma.replay(file.parent / "early/latest/replay.json")


@pytest.mark.parametrize("how", ["script.py", "-"])
def test_a_script_or_a_notebook_is_checked_and_does_not_run_again(tmp_path, how):
    def run(order):
        (tmp_path / "script.py").write_text(source := SCRIPT.format(order=order))
        return python(tmp_path, how, source=source)

    assert run("sorted").stdout == "proposing\ndecided\n"
    assert CAUSE in run("list").stderr


def test_a_file_that_starts_its_own_run_starts_no_endless_chain_of_workers(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT.format(order="sorted").replace("(Mine,", "(__file__ + ':Mine',"))
    assert python(tmp_path, "-m", "rayrdma", "run", "script.py:Mine").returncode == 0


def test_a_class_that_a_worker_cannot_load_or_runs_differently_still_runs(monkeypatch):
    lock = threading.Lock()

    class Locking(InSetOrder):
        async def propose(self, value):
            with lock:
                self.process.decide("v0")

    class Configured(InSetOrder):
        async def propose(self, value):
            self.process.decide(getattr(json, "setting", "v0"))

    monkeypatch.setattr(json, "setting", "v1", raising=False)
    for protocol in Locking, Configured, Configured:
        assert Experiment(protocol, run=RunConfig(rounds=2)).run().verdict == "decided"
