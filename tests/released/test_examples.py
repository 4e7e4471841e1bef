"""The examples of 8daa4824 still do what they did there, after the upgrade steps in `examples.py`."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.command import ROOT, environment
from tests.ports import free_port

from .examples import UPGRADE_STEPS, UpgradeStep, unpack_examples

SIMULATED = {
    "byzantine_leader.py": r"a process aborted, and none disagreed.*fast-and-robust:",
    "closed_register.py": r"p7 and p8 agreed in all 100 schedules",
    "leader_election.py": r"(p1 led until it crashed, then p3.*){2}",
    "local_coins.py": r"common coin\n +4 .*\n +16 ",
    "own_protocol.py": r"3 of 3 processes decided 'red'.*1 of 3 processes decided 'green'.*m0@0 crashed: blocked",
    "sparse_graph.py": r"2 of 10 processes decided 1.*blocked.*1 of 10 processes decided 0",
}
"""Each program that needs no Ray, with a pattern for its output."""
ON_SHARED_RAY = {
    "agent.py": r"person, after the kill: yes.*agent: You will get \$45 back",
    "exactly_once.py": r"10 parts are done, in 13 tries",
    "inventory.py": r"apples after the kill: 3",
    "job.py": r"decided: 3 of 3 processes decided",
    "jobs.py": r"job 1 of this cluster",
    "kill_the_leader.py": r"decided: 2 of 3 processes decided",
    "mm_experiment.py": r"2 of 10 processes decided 1\nsurvivors: \['p0', 'p9'\], violations: \[\]",
    "parameter_store.py": r"the last of 100 steps is number 100.*each weight is -1.00",
    "quickstart.py": r"Ray: {'p0': 'red', 'p1': 'red', 'p2': 'red'} after 2 delays",
    "quota.py": r"300 of 300 requests were granted, 300 are counted",
    "thousand.py": r"decided: 400 of 1000 processes decided",
    "trainers.py": r"(1 checkpoint, 1 uploader.*){3}",
}
CLEANUP = {
    "inventory.py": "inventory.stop(delete=True)\n",
    "jobs.py": "rayrdma.get_actor(rayrdma.get_actor('jobs').status().pool).stop(delete=True)\n",
}
"""The code that stops what an example leaves running, because the shared Ray outlives it."""
ON_OWN_RAY = {
    "replay_buffer.py": r": 32\b.*: 32\b.*: 8\b",
    "scheduler.py": r"3 of 3 tasks have finished.*words: 9\n",
    "survive_restart.py": r"apples: 3.*apples: 4.*apples: 4",
}
COMMANDS = {
    "explore examples/problems/broadcast.py:Bracha --budget 100 --jobs 1": 0,
    "run examples/problems/broadcast.py:FewEchoes --byzantine p0:examples/problems/broadcast.py:TwoFaced": 1,
    "explore examples/problems/commit.py:SwapCommit --budget 100 --jobs 1": 0,
    "explore examples/problems/commit.py:GivesUp --jobs 1": 1,
    "explore examples/problems/set_agreement.py:TwoSet --budget 100 --jobs 1": 0,
    "run examples/problems/set_agreement.py:ThreeAnnouncers": 1,
    "explore examples/register.py:SharedRegister --budget 100 --jobs 1": 0,
    "explore examples/register.py:SharedRegister,writes_back=false --jobs 1": 1,
}
"""The commands in the docstrings of the examples that only define protocols, with their exit codes."""
TESTED_SEPARATELY = "orders.py", "test_tickets.py", "shop/"


@pytest.fixture
def examples(tmp_path: Path) -> Path:
    return unpack_examples(tmp_path)


def run_python(*arguments: object, cwd: Path, exit_code: int = 0) -> str:
    command = [sys.executable, *map(str, arguments)]
    finished = subprocess.run(
        command, cwd=cwd, env=environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    assert finished.returncode == exit_code, finished.stdout + finished.stderr
    return finished.stdout


def check_output(pattern: str, program: Path, *arguments: object) -> None:
    output = run_python(program, *arguments, cwd=program.parents[1])
    assert re.search(pattern, output, re.DOTALL), output


def test_every_example_is_run(examples: Path) -> None:
    named = (*SIMULATED, *ON_SHARED_RAY, *ON_OWN_RAY, *TESTED_SEPARATELY)
    files = [str(file.relative_to(examples)) for file in examples.rglob("*.py")]
    assert [file for file in files if not file.startswith(named) and f"/{file}:" not in "".join(COMMANDS)] == []


def test_the_changelog_asks_for_each_upgrade_step() -> None:
    sections = re.findall(r"(?ms)^### Before you upgrade$(.*?)^#", (ROOT / "CHANGELOG.md").read_text("utf-8"))
    words = " ".join("".join(sections).split())
    assert [step for step in UPGRADE_STEPS if not step.changelog or step.changelog not in words] == []


def test_an_upgrade_step_edits_its_example_and_must_apply(tmp_path: Path) -> None:
    step = UpgradeStep("Use five replicas", "inventory.py", "replicas=3", "replicas=5")
    assert "replicated(replicas=5)" in (unpack_examples(tmp_path, [step]) / "inventory.py").read_text()
    with pytest.raises(AssertionError, match="does not contain"):
        unpack_examples(tmp_path, [step, step])


@pytest.mark.slow
@pytest.mark.parametrize("name", SIMULATED)
def test_a_simulation(examples: Path, name: str) -> None:
    check_output(SIMULATED[name], examples / name)


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command(examples: Path, command: str) -> None:
    run_python("-m", "rayrdma", *shlex.split(command), cwd=examples.parent, exit_code=COMMANDS[command])


@pytest.mark.slow
def test_the_tests_of_the_shop(examples: Path) -> None:
    run_python("-m", "pytest", cwd=examples / "shop")


@pytest.mark.slow
def test_the_tests_of_the_tickets_find_the_race(examples: Path) -> None:
    output = run_python("-m", "pytest", "-rf", "--rayrdma-seeds", 16, "test_tickets.py", cwd=examples, exit_code=1)
    assert set(re.findall(r"(?m)^FAILED .*seed\d+-(\w+)", output)) == {"buy_with_two_calls"}


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("name", ON_SHARED_RAY)
def test_a_program_on_a_running_ray(on_ray: str, examples: Path, name: str) -> None:
    with (examples / name).open("a") as program:
        program.write(CLEANUP.get(name, ""))
    check_output(ON_SHARED_RAY[name], examples / name, *((300, free_port()) if name == "quota.py" else ()))


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("name", ON_OWN_RAY)
def test_a_program_that_restarts_its_ray(private: tuple[str, Path], examples: Path, name: str) -> None:
    check_output(ON_OWN_RAY[name], examples / name)


@pytest.mark.slow
@pytest.mark.live
def test_orders(authenticated: Path, examples: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAY_ADDRESS", "local")
    monkeypatch.setenv("RAY_TMPDIR", str(authenticated))
    both_orders = r"(?=.*book: shipped as parcel 1)(?=.*lamp: not paid, only 20 is left)"
    check_output(both_orders, examples / "orders.py", examples.parent / "storage", "book", "lamp")
