"""What the README and docs/ say is so: the table is measured, the code runs, the commands are there."""

import doctest
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pandas
import pytest

import rayrdma
from rayrdma import Experiment, Protocol, RunConfig
from rayrdma.cli import COMMANDS as OFFERED
from rayrdma.cli import main
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.studies.claims.measure import measure_table
from rayrdma.protocols import PROTOCOLS
from tests.cli.command import environment
from tests.ports import free_port
from tests.ray_home import ray_home
from tests.readme import readme_sweep

ROOT = Path(__file__).parent.parent
README = (ROOT / "README.md").read_text(encoding="utf-8")
PAGES = {
    page.relative_to(ROOT / "docs").as_posix(): page.read_text(encoding="utf-8")
    for page in sorted((ROOT / "docs").rglob("*.md"))
}
TUTORIAL = "\n".join(text for name, text in PAGES.items() if name.startswith("laboratory/tutorial/"))
TEXT = "\n".join(text for name, text in PAGES.items() if re.fullmatch(r"laboratory/(?!nodes)[^/]*", name))
"""The laboratory's pages apart from the tutorial and from nodes.md, whose commands depend on each other."""
CODE = re.findall(r"```python\n(.*?)```", TEXT + PAGES["guides/primitives.md"], re.DOTALL)
ON_RAY = "import ray\n"
LIVE_EXPERIMENT = 'engine="ray"'
COMMANDS = [
    line[2:].partition("#")[0].strip()
    for block in re.findall(r"```console\n(.*?)```", TEXT, re.DOTALL)
    for line in block.splitlines()
    if line.startswith("$ rayrdma ")
]

ONCE = [command for command in COMMANDS if f"$ {command}" not in TUTORIAL]
"""`make docs` runs those of the tutorial."""


def delays_in_the_table() -> dict[str, tuple[int, int | None]]:
    rows = re.findall(r"^\| `([a-z-]+)`.*\| (\d+) \| (?:(\d+)|aborts|blocks) \|$", TEXT, re.MULTILINE)
    return {name: (int(common), int(after) if after else None) for name, common, after in rows}


def test_the_table_names_every_protocol() -> None:
    assert list(delays_in_the_table()) == list(PROTOCOLS)


@pytest.mark.parametrize("name", PROTOCOLS)
def test_the_delays_are_those_of_the_simulator(name: str) -> None:
    agreeing = [1] * PROTOCOLS[name].usual_processes if PROTOCOLS[name].binary else None
    common = Experiment(name, agreeing).run()
    after = Experiment(name, agreeing, faults=[Crash(process=0)]).run()
    measured = common.first_decision_delays, after.first_decision_delays
    assert delays_in_the_table()[name] == measured


def test_the_readme_shows_its_example_file() -> None:
    """`tests/examples/test_examples.py` runs the examples and compares their output with the README."""
    programs = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
    assert programs == [(ROOT / "examples/inventory.py").read_text()]
    assert sum(map(bool, programs[0].splitlines())) <= 12


@pytest.mark.slow
def test_the_attacks_and_the_search_end_as_the_pages_say(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    page = PAGES["laboratory/graphs.md"]
    (attack,) = re.findall(r"(?m)^attack=(.*)", page)
    attacks = [command + attack for command in re.findall(r"(?m)^rayrdma (run .*)\$attack$", page)]
    search = "".join(re.findall(r"rayrdma (explore \S+) .*# with (,\S+)", PAGES["laboratory/writing.md"])[0])
    assert [main(shlex.split(command)) for command in (*attacks, search)] == [0, 1, 1]


@pytest.mark.slow
def test_the_readmes_sweep_shows_what_the_text_says(tmp_path: Path) -> None:
    """With one seed instead of twenty."""
    assert main([*readme_sweep()[1:], "--seeds", "1", "--out", str(tmp_path)]) == 0
    table = pandas.read_csv(tmp_path / "results.csv")
    decided = table[table.verdict == "decided"].groupby(["topology", "processes"]).fraction.max()
    assert decided["ring", 100] == decided["ring", 1000] == 0.5
    assert decided["torus", 1000] < decided["torus", 100] <= decided["random-regular(degree=4)", 1000]
    assert (table[table.crashed <= table.tolerated].verdict == "decided").all()


@pytest.mark.slow
def test_the_manual_shows_the_measured_table(tmp_path: Path) -> None:
    """The page omits the times on Ray, so the simulator yields every cell."""
    (block,) = re.findall(r"```text\n(.*?)```", PAGES["laboratory/protocols.md"], re.DOTALL)
    block = block.replace("; 1,000 live", "")
    block = block.replace(" in ...", "").replace("99,999 per NIC", "99 per NIC")  # for 100 processes, not 100,000
    shown = [re.split(r" {2,}", line)[1:] for line in block.splitlines()]
    table = measure_table("sim", tmp_path, schedules=30, sizes=(10, 100))
    expected = [[system.name for system in table.columns]]
    for row in table.rows:
        if not row.beyond:
            expected.append([cell.claim for cell in row.cells])
            expected.append([("✓ " if cell.holds else "") + cell.measured for cell in row.cells])
    assert [cells for cells in shown if cells] == expected


@pytest.mark.slow
@pytest.mark.live
def test_the_code_for_ray_runs(on_ray: str, tmp_path: Path) -> None:
    (code,) = (code for code in CODE if ON_RAY in code)
    command = [sys.executable, "-W", "ignore", "-c", code]
    ran = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True)
    assert (ran.returncode, ran.stdout) == (0, "1\n"), ran.stderr


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("page", [name for name, text in PAGES.items() if "```pycon" in text])
def test_python_answers_as_the_page_says(on_ray: str, page: str) -> None:
    command = [sys.executable, "-m", "tests.page_examples", f"docs/{page}"]
    ran = subprocess.run(command, cwd=ROOT, env=environment(), capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr


@pytest.mark.slow
@pytest.mark.live
def test_the_live_experiment_passes_its_own_assertions(on_ray: str, tmp_path: Path) -> None:
    (code,) = (code for code in CODE if LIVE_EXPERIMENT in code)
    ran = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=environment(), capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    "code",
    [code for code in CODE if ON_RAY not in code and LIVE_EXPERIMENT not in code],
    ids=lambda code: code.strip().splitlines()[0],
)
def test_the_code_runs(code: str, capsys: pytest.CaptureFixture[str]) -> None:
    names: dict[str, object] = {"__name__": "page"}
    exec(compile(code, "a page", "exec"), names)
    own = [
        value
        for value in names.values()
        if isinstance(value, type) and issubclass(value, Protocol) and value.__module__ == "page"
    ]
    for protocol in own:
        verdict = Experiment(protocol, run=RunConfig(schedule="jitter", rounds=50)).run().verdict
        assert verdict == ("decided" if protocol.decides else "done")
    if not own:
        assert capsys.readouterr().out.startswith("decided ")


@pytest.mark.slow
def test_an_empty_file_leads_to_a_figure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page = PAGES["laboratory/measuring.md"]
    monkeypatch.chdir(tmp_path)
    Path("backup.py").write_text(re.findall(r"```python\n(.*?)```", page, re.DOTALL)[0])
    assert [main(shlex.split(command)) for command in re.findall(r"(?m)^rayrdma (.*)", page)] == [0, 0]
    table = pandas.read_csv("results/results.csv")
    assert table.throughput.is_monotonic_increasing or table.latency_p50.is_monotonic_increasing
    assert any("throughput" in each.name and "latency" in each.name for each in Path("results").glob("*.svg"))


def simulated(command: str) -> bool:
    return "--engine ray" not in command and "replay" not in command


@pytest.mark.sampled
@pytest.mark.parametrize("command", [each for each in ONCE if simulated(each)])
def test_the_commands_work(command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With fewer schedules than a page says, where a search finds nothing anyway, and with a smaller graph."""
    command = re.sub(r"( explore .*--budget 2)000$", r"\1", command).replace("100,1000", "100")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    assert main(shlex.split(command)[1:]) == 0


def test_the_run_is_replayed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    (replay,) = (command for command in COMMANDS if "replay" in command)
    assert main(["run", "protected-memory-paxos"]) == 0
    assert main(shlex.split(replay)[1:]) == 0


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.parametrize("command", [each for each in ONCE if "--engine ray" in each])
def test_the_live_commands_work(on_ray: str, command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(shlex.split(command)[1:]) == 0


def run_in_shell(page: str, directory: Path) -> tuple[str, str]:
    """Run all console blocks of a page in one shell. Return their output, and the output that the page shows."""
    blocks = "".join(re.findall(r"```console\n(.*?)```", PAGES[page], re.DOTALL))
    commands, shown = re.findall(r"(?m)^\$ (.*\n)", blocks), re.sub(r"(?m)^\$ .*\n", "", blocks)
    shell = environment(HOME=ray_home(directory), PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    ran = subprocess.run(["sh", "-ec", "".join(commands)], cwd=directory, env=shell, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout, shown


@pytest.mark.live
@pytest.mark.slow
def test_getting_started_prints_what_the_page_says(on_ray: str, tmp_path: Path) -> None:
    (program,) = re.findall(r"```python\n(.*?)```", PAGES["guides/start.md"], re.DOTALL)
    (tmp_path / "shop.py").write_text(program.replace('ray.init("local")', ""))  # use the shared Ray
    printed, shown = run_in_shell("guides/start.md", tmp_path)
    # Ray's report of the killed worker may come in between, even before the end of a line.
    assert re.findall(r"(?m)(?:before|after) the kill: \d+|^\d+$", printed) == shown.splitlines(), printed


@pytest.mark.slow
@pytest.mark.live
def test_the_commands_about_storage_print_what_the_page_says(on_ray: str, tmp_path: Path) -> None:
    """Here Ray keeps running between the commands; `test_storing.py` kills it."""
    printed, shown = run_in_shell("guides/storage.md", tmp_path)
    for name in ("settings", "before"):
        rayrdma.get_actor(name).stop(delete=True)
    assert doctest.OutputChecker().check_output(shown, printed, doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE), (
        printed
    )


@pytest.mark.slow
@pytest.mark.live
def test_the_commands_for_monitoring_work(on_ray: str, tmp_path: Path) -> None:
    """The `rayrdma resume` of production.md needs several nodes, so `tests/machines/test_head.py` runs it."""
    inventory = rayrdma.Dict("inventory")
    try:
        assert "inventory" in run_in_shell("reference/monitoring.md", tmp_path)[0]
    finally:
        inventory.stop(delete=True)


@pytest.mark.slow
@pytest.mark.live
@pytest.mark.timeout(900)
def test_a_graph_runs_on_three_nodes_as_the_page_says(authenticated: Path, tmp_path: Path) -> None:
    """The fixture fails the test if the page's clean-up leaves a process behind."""
    files = {"text": "team.csv", "python": "lose_node.py"}
    page = PAGES["laboratory/nodes.md"].replace("6390", str(free_port()))
    script = shown = ""
    for language, block in re.findall(r"```(\w+)\n(.*?)```", page, re.DOTALL):
        if language in files:
            (tmp_path / files[language]).write_text(block)
        elif language == "sh":
            script += block
        else:
            script += "".join(re.findall(r"(?m)^\$ (.*\n)", block))
            shown += re.sub(r"(?m)^\$ .*\n", "", block)
    # The fixture's TMPDIR would make the paths of Ray's sockets too long.
    script = script.replace("mktemp -d", "mktemp -d -p /tmp")
    shell = environment(HOME=ray_home(tmp_path), PATH=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    ran = subprocess.run(["bash", "-c", script], cwd=tmp_path, env=shell, capture_output=True, text=True)
    flags = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    assert doctest.OutputChecker().check_output(shown, ran.stdout, flags), ran.stdout + ran.stderr


def test_the_reference_names_everything() -> None:
    python, command = ((ROOT / "docs/reference" / page).read_text() for page in ("python.md", "command.md"))
    documented = re.findall(r"(?m)^\.\. auto(?!module)\w+:: rayrdma\.(\w+)(?:\(\))?$", python)
    assert sorted(documented) == sorted(rayrdma.__all__)
    shown = re.findall(r"(?m)^\$ rayrdma ([\w-]+) --help$", command)
    assert sorted(shown) == sorted(offered.__name__.replace("_", "-") for offered in OFFERED)
