"""The set-up holds: what is pinned, what each command runs and what it says when it cannot."""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from itertools import islice
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.commands import run, succeed

ROOT = Path(__file__).resolve().parent.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
LOCK = ROOT / "requirements.lock"

# The lock


def test_the_lock_holds_pins_and_hashes_and_nothing_else():
    pin = re.compile(r"[a-z0-9][a-z0-9-]*==[0-9][0-9a-z.]*( ; [a-zA-Z0-9_'<>=!().* ]+)? \\")
    digest = re.compile(r"    --hash=sha256:[0-9a-f]{64}(?P<more> \\)?")
    hash_follows = False
    for number, line in enumerate(LOCK.read_text().splitlines(), start=1):
        matched = (digest if hash_follows else pin).fullmatch(line)
        assert matched, f"requirements.lock:{number}: {line}"
        hash_follows = matched.re is pin or matched["more"] is not None
    assert not hash_follows, "requirements.lock ends within a pin"


@pytest.mark.parametrize("python", ["3.11", "3.12", "3.13", "3.14"])
def test_each_requirement_has_one_pin_that_fits(python: str):
    environment = {"python_version": python, "python_full_version": f"{python}.0"}
    pins = [Requirement(line.rstrip(" \\")) for line in LOCK.read_text().splitlines() if not line.startswith(" ")]
    pinned: dict[str, str] = {}
    for pin in pins:
        if pin.marker is None or pin.marker.evaluate(environment):
            assert canonicalize_name(pin.name) not in pinned, f"{pin.name} is pinned twice for Python {python}"
            pinned[canonicalize_name(pin.name)] = next(iter(pin.specifier)).version
    project = PROJECT["project"]
    extras = project["optional-dependencies"]
    needed = project["dependencies"] + PROJECT["build-system"]["requires"]
    needed += extras["lab"] + extras["docs"] + extras["optuna"] + extras["ui"] + extras["dev"]
    for requirement in map(Requirement, needed):
        if requirement.name == project["name"]:  # an extra that another one takes
            continue
        version = pinned.get(canonicalize_name(requirement.name))
        assert version is not None, f"{requirement} has no pin"
        assert requirement.specifier.contains(version, prereleases=True), f"{requirement} is pinned at {version}"


# The commands

ISOLATION = "--no-build-isolation" if shutil.which("cc") else ""
COMMANDS = {
    "setup": [],
    "demo": ["bin/python examples/survive_restart.py", "bin/rayrdma table"],
    "test": ["-m tests.suites quick\n"],
    "test-released": ["-m tests.suites released python311\n"],
    "test-features": ["-m tests.suites features\n"],
    "test-all": ["-m tests.suites \n"],
    "test-tools": [".ci/install-tools"],
    "check": ["-m ruff check .", "-m ruff format --check .", "-m mypy --strict"],
    "verbs": ["-m rayrdma.transports.verbs.pyverbs_link"],
    "test-verbs": ["-m tests.suites verbs\n"],
    "test-cluster": ["-m tests.suites cluster"],
    "test-versions": ["-m tests.suites versions"],
    "test-browser": ["-m tests.suites browser"],
    "kills": ["-m tests.kills.main"],
    "soak": ["-m pytest", "--times 100"],
    "bench": ["bin/rayrdma bench"],
    "compare": [f"-m pip install --quiet {ISOLATION} -e '.[compare]'", "-m benchmarks.systems"],
    "compare-lab": ["-m benchmarks.laboratory \n"],
    "docs": ["-m sphinx -q -W --keep-going -b html docs docs/_build"],
    "lock": ["--generate-hashes"],
    "clean": ["rm -rf .venv"],
}


@pytest.mark.parametrize("target", COMMANDS)
def test_each_command_runs_what_it_says(target: str):
    plan = succeed("make", "-n", target, cwd=ROOT)
    places = [plan.find(command) for command in COMMANDS[target]]
    assert -1 not in places, plan
    assert places == sorted(places), plan


@pytest.mark.parametrize(
    ("arguments", "command"),
    [
        ("test-all ALL=1", "-m tests.suites --all"),
        ("test-verbs ALL=1", "-m tests.suites verbs-all"),
        ("test-versions PAIRS=2.55.1/3.12", "-m tests.versions 2.55.1/3.12"),
        ("compare PAGE=1", "-m benchmarks.page"),
        ("compare-lab PAGE=1", "-m benchmarks.laboratory --page"),
    ],
)
def test_a_flag_changes_the_command(arguments: str, command: str):
    assert command in succeed("make", "-n", *arguments.split(), cwd=ROOT)


def test_make_alone_lists_the_commands():
    assert re.findall(r"^make ([\w-]+) ", succeed("make", cwd=ROOT), re.M) == ["help", *COMMANDS]


def test_types_are_checked_in_the_linked_folders():
    assert PROJECT["tool"]["mypy"]["packages"] == ["rayrdma"]
    for folder in ("actors", "clusters"):
        assert (ROOT / "rayrdma" / folder).readlink() == Path("..", folder)


@pytest.mark.parametrize(
    ("document", "commands"),
    [("README.md", ["setup", "demo", "test"]), ("CONTRIBUTING.md", ["setup", "test", "check"])],
)
def test_the_documents_name_the_commands(document: str, commands: list[str]):
    text = (ROOT / document).read_text()
    assert [f"make {target}" for target in commands if f"make {target}" not in text] == []


# make setup, with an interpreter that writes down what it is asked

FAKE_PYTHON = r"""#!/bin/sh
case "$*" in
*version_info*) exec {python} -c 'import sys; sys.version_info = {version}; exec(sys.argv[1])' "$2" ;;
*ensurepip*) exit {without_venv} ;;
*"-m venv"*) mkdir -p .venv/bin && rm -f .venv/*/* .venv/installed* && cp "$0" .venv/bin/python ;;
esac
case "$*" in -m*) echo "$*" >> {log} ;; esac
case "$*" in *"-m pip"*) test ! -e {log}.offline ;; *"-m uv"*) test ! -e {log}.without-uv ;; esac
"""
VENV = "-m venv --clear .venv"
INSTALL = [
    "-m pip install --quiet --require-hashes -r .venv/uv.lock",
    "-m uv pip install --python .venv/bin/python --require-hashes -r requirements.lock",
    " ".join(f"-m pip install --quiet --no-deps {ISOLATION} -e .".split()),
]


class Checkout:
    """A checkout with the files that `make setup` looks at, and an interpreter that only takes notes."""

    def __init__(self, folder: Path, *, version: tuple[int, ...] = (3, 11, 2), without_venv: bool = False):
        self.folder = folder / "a checkout"
        self.folder.mkdir()
        for name in ("Makefile", ".python-version", "requirements.lock", "pyproject.toml"):
            shutil.copy(ROOT / name, self.folder)
        self.log = folder / "log"
        self.python = folder / "python"
        self.python.write_text(
            FAKE_PYTHON.format(python=sys.executable, version=version, without_venv=int(without_venv), log=self.log)
        )
        self.python.chmod(0o755)

    def setup(self, **variables: str) -> subprocess.CompletedProcess[str]:
        return run("make", "setup", f"PYTHON={self.python}", cwd=self.folder, **variables)

    def asked(self) -> list[str]:
        """What the interpreter was asked to run since the last look."""
        lines = self.log.read_text().splitlines() if self.log.exists() else []
        self.log.unlink(missing_ok=True)
        return lines


def test_setup_installs_once(tmp_path: Path):
    checkout = Checkout(tmp_path)
    first = checkout.setup()
    assert first.returncode == 0, first.stderr
    assert checkout.asked() == [VENV, *INSTALL]
    assert all(line.startswith("setup: ") for line in first.stdout.splitlines())

    assert checkout.setup().returncode == 0
    assert checkout.asked() == []


@pytest.mark.parametrize("changed", ["requirements.lock", "pyproject.toml"])
def test_setup_installs_again_into_the_same_venv_when_a_pin_changed(tmp_path: Path, changed: str):
    checkout = Checkout(tmp_path)
    assert checkout.setup().returncode == 0
    checkout.asked()
    (stamp,) = checkout.folder.glob(".venv/installed-*")
    older = (checkout.folder / changed).stat().st_mtime_ns - 1
    os.utime(stamp, ns=(older, older))
    assert checkout.setup().returncode == 0
    assert checkout.asked() == INSTALL


def test_setup_starts_anew_in_a_moved_folder(tmp_path: Path):
    checkout = Checkout(tmp_path)
    assert checkout.setup().returncode == 0
    checkout.asked()
    checkout.folder = checkout.folder.rename(tmp_path / "moved")
    assert checkout.setup().returncode == 0
    assert checkout.asked() == [VENV, *INSTALL]


def test_setup_that_failed_is_not_taken_for_done(tmp_path: Path):
    checkout = Checkout(tmp_path)
    offline = tmp_path / "log.offline"
    offline.touch()
    assert checkout.setup().returncode != 0
    assert checkout.asked() == [VENV, INSTALL[0]]
    offline.unlink()
    assert checkout.setup().returncode == 0
    assert checkout.asked() == [VENV, *INSTALL]


def test_setup_takes_pip_where_uv_can_not_reach_the_packages(tmp_path: Path):
    checkout = Checkout(tmp_path)
    (tmp_path / "log.without-uv").touch()
    assert checkout.setup().returncode == 0
    by_pip = "-m pip install --progress-bar off --require-hashes -r requirements.lock"
    assert checkout.asked() == [VENV, *INSTALL[:2], by_pip, INSTALL[2]]


def said(done: subprocess.CompletedProcess[str]) -> list[str]:
    assert done.returncode == 2
    return [line for line in done.stderr.splitlines() if not line.startswith("make: ***")]


@pytest.mark.parametrize("version", [(3, 10, 13), (3, 15, 1)])
def test_setup_names_an_unsupported_python(tmp_path: Path, version: tuple[int, ...]):
    checkout = Checkout(tmp_path, version=version)
    (line,) = said(checkout.setup())
    assert "is not supported; use 3.14" in line
    assert checkout.asked() == []


def test_setup_names_the_package_that_brings_venv(tmp_path: Path):
    checkout = Checkout(tmp_path, without_venv=True)
    (line,) = said(checkout.setup())
    assert line.endswith("apt install python3-venv")
    assert checkout.asked() == []


def test_setup_says_when_there_is_no_python(tmp_path: Path):
    checkout = Checkout(tmp_path)
    checkout.python.unlink()
    (line,) = said(checkout.setup())
    assert line.startswith(f"setup: {checkout.python} was not found; install it")


def test_clean_keeps_the_run_folders(tmp_path: Path):
    checkout = Checkout(tmp_path)
    for kept in ("runs/table", "actors"):
        (checkout.folder / kept).mkdir(parents=True)
    for removed in (".venv/bin", "build", "rayrdma.egg-info", "actors/__pycache__", ".mypy_cache"):
        (checkout.folder / removed).mkdir(parents=True)
    succeed("make", "clean", cwd=checkout.folder)
    left = {str(path.relative_to(checkout.folder)) for path in checkout.folder.rglob("*") if path.is_dir()}
    assert left == {"runs", "runs/table", "actors"}


# CI


CI_STAGES = [["setup"], ["check", "docs", "test-tools"], ["test-released"], ["test"], ["test-features"]]
"""The targets in their order. Those of one stage run side by side."""


def create_stub(path: Path, *, log: Path, succeeds_if: str) -> None:
    """Create a program that only writes its name and arguments to the log."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\necho "{path.name} $*" >> {log}\n{succeeds_if}\n')
    path.chmod(0o755)


def run_ci_script(name: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Run a copy of a script of .ci. It finds only harmless programs and the stubs, so it cannot install anything."""
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    for program in ("bash", "cat", "dirname", "mktemp", "rm", "xargs", "echo"):
        (folder / "bin" / program).symlink_to(shutil.which(program))
    return run(folder / ".ci" / name, cwd=folder, PATH=str(folder / "bin"))


@pytest.mark.parametrize(
    ("failing", "stages"),
    [("nothing", 5), ("setup", 1), ("check", 2), ("test-released", 3), ("test", 4), ("test-features", 5)],
)
def test_ci_runs_its_commands_and_names_a_failure(tmp_path: Path, failing: str, stages: int):
    create_stub(tmp_path / "bin/make", log=tmp_path / "log", succeeds_if=f'test "$*" != {failing}')
    done = run_ci_script("run", tmp_path)
    targets = iter((tmp_path / "log").read_text().replace("make ", "").split())
    assert [sorted(islice(targets, len(stage))) for stage in CI_STAGES[:stages]] == CI_STAGES[:stages]
    assert list(targets) == []
    assert (done.returncode == 0) == (failing == "nothing")
    assert (f"ci: {failing} failed after " in done.stdout) == (failing != "nothing")
    assert f"ci: {failing} failed; in all " in done.stdout
    assert done.stderr == ""


def test_a_tool_that_cannot_be_installed_is_named_and_fails_nothing(tmp_path: Path):
    for program in ("bin/apt-get", "bin/micromamba", "bin/promtool", ".venv/bin/python"):
        create_stub(tmp_path / program, log=tmp_path / "log", succeeds_if="exit 1")
    done = run_ci_script("install-tools", tmp_path)
    assert done.returncode == 0
    missing = re.findall(r"tools: (\w+) could not be installed", done.stdout)
    assert missing == ["nft", "minio", "postgres", "redis", "PyTorch"]
    assert "prometheus" not in (tmp_path / "log").read_text()
