"""The examples do what they say."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from rayrdma import CrashSet, Experiment, RunConfig, ScalingConfig, make_topology
from rayrdma.laboratory.studies.exploration.exploration import explore
from tests.cli.command import ROOT, environment
from tests.ports import free_port

EXAMPLES = ROOT / "examples"


def run(name: str, folder: Path, *arguments: str) -> str:
    finished = subprocess.run(
        [sys.executable, str(EXAMPLES / name), *arguments],
        cwd=folder,
        env=environment(),
        capture_output=True,
        text=True,
    )
    assert finished.returncode == 0, finished.stderr
    assert list(folder.iterdir()) == []
    return finished.stdout


def run_on_shared_ray(name: str, folder: Path, *arguments: str, then: str = "") -> str:
    """Run an example without the Ray that it would start. The shared one has one node, so its PIDs are safe to use."""
    text = (EXAMPLES / name).read_text().replace('ray.init("local")', "").replace('ray.init("local", ', "ray.init(")
    (folder / name).write_text(text + then)
    (here := folder / "here").mkdir()
    return run(str(folder / name), here, *arguments)


def test_an_example_that_kills_another_process_joins_no_cluster() -> None:
    """There, the PID could be that of another node, and name a stranger on this one."""
    programs = {path.name: path.read_text() for path in EXAMPLES.rglob("*.py")}
    killers = {name: text for name, text in programs.items() if re.search(r"os\.kill\((?!os\.getpid)", text)}
    assert killers
    assert [name for name, text in killers.items() if 'ray.init("local"' not in text] == []


def test_own_protocol(tmp_path: Path) -> None:
    lines = run("own_protocol.py", tmp_path).splitlines()
    assert lines[0] == "nothing crashed: decided after 1000 rounds; 3 of 3 processes decided 'red'"
    assert lines[1].startswith("p0@0, p2@0 crashed: decided after 1000 rounds; 1 of 3 processes decided 'green'")
    assert lines[2].startswith("m0@0 crashed: blocked")
    assert "needs 1 of 1 memories, 0 alive" in lines[2]


def test_the_protocol_for_a_thousand_processes_agrees_under_an_adversary() -> None:
    result = Experiment(
        f"{EXAMPLES}/thousand.py:ProxyVoting",
        scaling=ScalingConfig(topology=make_topology("petersen")),
        run=RunConfig(schedule="adversary", rounds=20),
        faults=[CrashSet("random", 0.6, at=20)],
    ).run()
    assert (result.verdict, result.rounds) == ("decided", 20)


def test_its_own_check_is_applied_and_can_fail(tmp_path: Path) -> None:
    text = (EXAMPLES / "own_protocol.py").read_text()
    wrong = text.replace("decide(value if old is None else old)", "decide(value)")
    assert wrong != text
    (tmp_path / "wrong.py").write_text(wrong)
    result = Experiment(
        f"{tmp_path}/wrong.py:CompareAndSwap", ["a", "b"], scaling=ScalingConfig(memories=1), run=RunConfig()
    ).run()
    assert "first swap decides" in result.checks
    assert any(violation.startswith("first swap decides: p1 decided 'b', not 'a'") for violation in result.violations)


@pytest.mark.slow
def test_a_register_is_linearizable_if_its_readers_write_back() -> None:
    register = f"{EXAMPLES}/register.py:SharedRegister"
    assert explore(register, "100", jobs=1).violations == 0
    (wrong,) = explore(f"{register},writes_back=false", "5000", jobs=1).found
    assert wrong.what[0].startswith("linearizable: ")
    result = Experiment(register, ["a", "b", "c"], run=RunConfig()).run()
    assert (result.verdict, result.exit_code) == ("done", 0)


@pytest.mark.slow
def test_byzantine_leader(tmp_path: Path) -> None:
    cheap_quorum, fast_and_robust = run("byzantine_leader.py", tmp_path).split("fast-and-robust:\n")
    assert cheap_quorum.startswith("cheap-quorum:\n  a process aborted, and none disagreed: ")
    assert "aborted" not in fast_and_robust
    for part in (cheap_quorum.removeprefix("cheap-quorum:\n"), fast_and_robust):
        assert sum(int(line.split(": ")[1].split()[0]) for line in part.splitlines()) == 50


@pytest.mark.slow
def test_closed_register(tmp_path: Path) -> None:
    assert run("closed_register.py", tmp_path).startswith("7 of 9 are Byzantine; p7 and p8 agreed in all 100 schedules")


def test_sparse_graph(tmp_path: Path) -> None:
    assert run("sparse_graph.py", tmp_path).splitlines() == [
        "hybrid-ben-or, 8 of 10 crashed: decided: 2 of 10 processes decided 1",
        "hybrid-ben-or, 9 of 10 crashed: blocked: p0 represented 4 of 10, needs > 5",
        "mixed-consensus, 9 of 10 crashed: decided: 1 of 10 processes decided 0",
    ]


@pytest.mark.slow
def test_leader_election(tmp_path: Path) -> None:
    reliable, lossy = run("leader_election.py", tmp_path).split("omega-over-lossy-links:")
    for part in (reliable.removeprefix("omega:"), lossy):
        head, messages, writes, reads = part.splitlines()
        assert head == " p1 led until it crashed, then p3"
        assert messages.endswith("of these in the last third 0")
        assert re.fullmatch(r"  writes in the last third: \d+ by p3 on m3", writes)
        assert [f"p{p} on m3" in reads for p in range(4)] == [True, False, True, part is lossy]


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("trainers.py", ["1 checkpoint, 1 uploader"] * 3),
        ("exactly_once.py", ["10 parts are done, in 13 tries"]),
    ],
)
def test_what_survives_its_processes(on_ray: str, name: str, says: list[str], tmp_path: Path) -> None:
    """`make docs` runs parameter_store.py."""
    lines = run(name, tmp_path).splitlines()
    # Ray tells of processes that were killed and of calls that it repeats, at times with a traceback.
    assert [line for line in lines if line in says] == says


@pytest.mark.live
def test_the_readme_shows_the_output_of_its_example(on_ray: str, tmp_path: Path) -> None:
    output = run_on_shared_ray("inventory.py", tmp_path, then="inventory.stop()\n")  # that Ray outlives it
    # Ray's report of the killed worker can share a line with the example's output.
    lines = re.findall(r"apples after the kill: \d+", output)
    assert lines == ["apples after the kill: 3"]
    assert "\n".join(["$ python examples/inventory.py", *lines, "```"]) in (ROOT / "README.md").read_text("utf-8")


@pytest.mark.slow
@pytest.mark.live
def test_two_of_ten_processes_decide(on_ray: str, tmp_path: Path) -> None:
    output = run("mm_experiment.py", tmp_path)
    assert output == "decided: 2 of 10 processes decided 1\nsurvivors: ['p0', 'p9'], violations: []\n"


@pytest.mark.slow
@pytest.mark.live
def test_an_actor_survives_a_kill_and_a_restart_of_ray(private: tuple[str, Path], tmp_path: Path) -> None:
    """The `private` fixture fails the test if the example leaves a process or a file behind."""
    assert re.findall(r"apples: (\d+)", run("survive_restart.py", tmp_path)) == ["3", "4", "4"]


@pytest.mark.slow
@pytest.mark.live
def test_a_replay_buffer_survives_its_cluster(private: tuple[str, Path], tmp_path: Path) -> None:
    assert re.findall(r": (\d+)", run("replay_buffer.py", tmp_path)) == ["32", "32", "8"]


@pytest.mark.slow
@pytest.mark.live
def test_orders_are_charged_shipped_and_reminded_of(
    authenticated: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAY_TMPDIR", str(authenticated))  # each run starts a Ray of its own
    here = tmp_path / "here"
    here.mkdir()
    shop = str(tmp_path / "shop")
    news = re.compile(r"(?:book|lamp): .*")
    before = news.findall(run("orders.py", here, shop, "book", "lamp"))
    after = news.findall(run("orders.py", here, shop))
    assert sorted(before[:2]) == ["book: shipped as parcel 1", "lamp: not paid, only 20 is left"]
    assert before[2:] + after == ["book: how do you like it?"]  # on a slow host, it is due in the first run


@pytest.mark.slow
@pytest.mark.live
def test_a_scheduler_finishes_across_a_kill_and_a_restart_of_ray(private: tuple[str, Path], tmp_path: Path) -> None:
    output = run("scheduler.py", tmp_path)
    assert re.findall(r"(\d) of 3 tasks have finished", output) == ["1", "2", "3"]
    assert "words: 9\n" in output


@pytest.mark.slow
@pytest.mark.live
def test_an_agent_finishes_across_a_kill_and_repeats_no_request(on_ray: str, tmp_path: Path) -> None:
    assert re.findall(r"(?:model|agent|person, after the kill): .*", run_on_shared_ray("agent.py", tmp_path)) == [
        "model: {'price_of': 'lamp'}",
        "model: {'question': 'May I refund $45?'}",
        "agent: May I refund $45?",
        "person, after the kill: yes",
        "model: {'answer': 'You will get $45 back.'}",
        "agent: You will get $45 back.",
    ]


@pytest.mark.slow
@pytest.mark.live
def test_a_web_service_loses_no_count(on_ray: str, tmp_path: Path) -> None:
    said = run_on_shared_ray("quota.py", tmp_path, "300", str(free_port()))
    assert re.search(r"(?m)^300 of 300 requests were granted, 300 are counted; [1-9]\d* kills$", said), said


@pytest.mark.slow
@pytest.mark.live
def test_quickstart(on_ray: str, tmp_path: Path) -> None:
    lines = run("quickstart.py", tmp_path).splitlines()
    assert lines[0] == "simulator: {'p0': 'red', 'p1': 'red', 'p2': 'red'} after 2 delays"
    assert lines[1].startswith("adversary: decided, {'p1': ")
    assert lines[2] == "Ray: {'p0': 'red', 'p1': 'red', 'p2': 'red'} after 2 delays, over {'shm': 9}"
    assert lines[3].endswith("microseconds in the last of 20 rounds")


@pytest.mark.slow
@pytest.mark.live
def test_own_protocol_on_ray(on_ray: str, tmp_path: Path) -> None:
    finished = subprocess.run(
        [sys.executable, "-m", "rayrdma", "run", f"{EXAMPLES}/own_protocol.py:CompareAndSwap", "--engine", "ray"],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
    )
    assert finished.returncode == 0, finished.stderr
    assert "compare-and-swap  decided" in finished.stdout
    assert "2 to the first decision" in finished.stdout


@pytest.mark.slow
@pytest.mark.live
def test_kill_the_leader(on_ray: str, tmp_path: Path) -> None:
    output = run("kill_the_leader.py", tmp_path)  # Ray tells of the death in between
    assert re.search(r"^decided: 2 of 3 processes decided .*\nsurvivors: {'p1': ", output, re.MULTILINE)
