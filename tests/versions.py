"""Runs the tests marked ``versions`` at the two ends of what is offered, each in a virtual environment of its own.

    python -m tests.versions                  the oldest Ray and Python, and the newest
    python -m tests.versions 2.55.1/3.12 ...  these pairs of Ray and Python
    python -m tests.versions frames           carry stored frames between releases of Python, which the default includes

The oldest pair gets the lowest version of every direct dependency that pyproject.toml allows, and also runs tests of
the code that uses them. The newest pair gets the newest releases, as a fresh installation does. With any other pair,
every package but Ray has the version that requirements.lock pins.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

from packaging.requirements import Requirement

from tests.suites.definitions import Suite
from tests.suites.report import note_skip

ROOT = Path(__file__).resolve().parent.parent
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
(OLDEST_RAY,) = (each.removeprefix("ray>=") for each in PROJECT["dependencies"] if each.startswith("ray>="))
OLDEST = f"{OLDEST_RAY}/{PROJECT['requires-python'].removeprefix('>=').partition(',')[0]}"
NEWEST = "2.61.0/3.14"
"""Pinned, so that no release of Ray breaks the suite by itself. Who raises it changes README.md, too."""
OTHER_PYTHON = "RAYRDMA_TEST_OTHER_PYTHON"
"""The variable that names the Python of .venv, for the tests that restore what it has stored."""
UV = [sys.executable, "-m", "uv", "--quiet"]
PATCH_RELEASES = ("3.11.0", "3.11.17"), ("3.12.0", "3.12.15"), ("3.13.0", "3.13.16"), ("3.14.0", "3.14.8")
"""The first and a late release of each minor version."""
FRAMES = "frames"
TOOLS = ["pytest", "pytest-timeout", "pytest-xdist", "hypothesis", "tenacity"]
EXTRAS = "lab", "optuna", "ui"
"""The extras that users install."""
DEPENDENCY_TESTS = (
    *("tests/cli", "tests/clusters", "tests/laboratory/results", "tests/laboratory/studies"),
    *("tests/model", "tests/framework/storage", "tests/transports", "tests/framework/ui"),
    "tests/integrations/test_optuna.py",
    "tests/released/test_released.py",  # the other files restore arrays that only NumPy 2 can unpickle
)
"""The quick tests in these places use each direct dependency."""


def candidates(version: str, folder: Path) -> Iterator[str | Path]:
    """What may be that Python: this one, one in PATH, those of pyenv, and last one that micromamba installs."""
    yield sys.executable
    yield f"python{version}"
    yield from Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv").glob(f"versions/{version}*/bin/python")
    if shutil.which("micromamba"):
        build = "*_cpython" if version < "3.13" else f"*_cp3{version.split('.')[1]}"  # not the free-threaded one
        create = ["micromamba", "create", "--yes", "--no-pyc", "--prefix", folder, "-c", "conda-forge"]
        subprocess.run([*create, f"python {version}.* {build}"], capture_output=True)
        yield folder / "bin/python"


def find_python(version: str, folder: Path) -> str:
    """The path of that Python, or of this one if that can not be had."""
    program = f"import sys; assert (sys.version.split()[0] + '.').startswith('{version}.'); print(sys.executable)"
    for candidate in filter(shutil.which, candidates(version, folder)):
        if found := subprocess.run([candidate, "-c", program], capture_output=True, text=True).stdout.strip():
            return found
    note_skip(f"Python {version}", f"needs Python {version} in PATH, pyenv or micromamba; that of .venv ran instead")
    return sys.executable


def lowest_pins() -> list[str]:
    """Return a pin of each direct dependency to its lower bound. The installation fails if they exclude each other."""
    optional = [each for extra in EXTRAS for each in PROJECT["optional-dependencies"][extra]]
    pins = []
    for requirement in map(Requirement, PROJECT["dependencies"] + optional):
        (lowest,) = (each.version for each in requirement.specifier if each.operator == ">=")
        pins.append(f"{requirement.name}=={lowest}")
    return pins


def write_pins(folder: Path, pair: str = "") -> None:
    """Write pins.txt, with the versions that a pair gets of the packages other than Ray."""
    pins = re.findall(r"(?m)^(?!ray==)(\S.*) \\$", (ROOT / "requirements.lock").read_text())
    if pair in (OLDEST, NEWEST):
        pins = [pin for pin in pins if pin.partition("==")[0] in TOOLS]
    if pair == OLDEST:
        pins += lowest_pins()
    (folder / "pins.txt").write_text("\n".join(pins))


def install(pair: str, folder: Path) -> Path:
    """Create the environment for a pair, and return its Python."""
    ray, _, python = pair.partition("/")
    write_pins(folder, pair)
    venv = folder / "venv"
    subprocess.run([*UV, "venv", "--python", find_python(python, folder / "python"), venv], check=True)
    extras = [f"--extra={extra}" for extra in EXTRAS]
    wanted = ["-r", ROOT / "pyproject.toml", *extras, f"ray=={ray}", *TOOLS, "-c", folder / "pins.txt"]
    if pair == OLDEST:  # the tests of sweeps read their tables with it
        wanted.append("pandas")
    subprocess.run([*UV, "pip", "install", "--python", venv / "bin/python", *wanted], check=True)
    # The checkout is not installed, which would build its kernels anew while other tests have them loaded.
    (packages,) = venv.glob("lib/python*/site-packages")
    (packages / "rayrdma.pth").write_text(str(ROOT))
    return venv / "bin/python"


def passes(pair: str) -> bool:
    """Whether the tests pass with this Ray and this Python."""
    began = time.monotonic()
    # Only these files are collected: the others need packages that are not installed there.
    files = [file for file in sorted(ROOT.glob("tests/**/test_*.py")) if "pytest.mark.versions" in file.read_text()]
    with tempfile.TemporaryDirectory(prefix="versions-") as folder:
        python = install(pair, Path(folder))
        has = "import platform, ray; print(f'Ray {ray.__version__} with Python {platform.python_version()}')"
        what = subprocess.check_output([python, "-c", has], text=True).strip()
        options = ["-p", "no:cacheprovider", f"--basetemp={folder}/tmp"]
        environment = os.environ | {OTHER_PYTHON: sys.executable}
        commands = [("-m", "pytest", "-m", "versions", *files)]
        if pair == OLDEST:
            # Old libraries use what their own dependencies deprecate.
            options += ["-Wignore::DeprecationWarning"]
            commands += Suite("quick", ("world", "plain", "live"), DEPENDENCY_TESTS).commands()
        runs = [subprocess.run([python, *command, *options], cwd=ROOT, env=environment) for command in commands]
        failed = any(run.returncode for run in runs)
        if failed:  # a new release of a dependency may be the cause
            subprocess.run([sys.executable, "-m", "uv", "pip", "freeze", "--python", python], check=True)
    print(f"versions: {what} {'FAILED' if failed else 'passed'} in {time.monotonic() - began:.0f} s", flush=True)
    return not failed


def frames_pass() -> bool:
    """Return whether frames continue under another patch release, and can be dropped under another minor version."""
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="versions-") as name:
        folder = Path(name)
        write_pins(folder)
        pythons = {release: find_python(release, folder / release) for pair in PATCH_RELEASES for release in pair}
        # `find_python` has reported a skip for each release that it has replaced by this Python.
        missing = {each for each in pythons if pythons[each] == sys.executable and each != platform.python_version()}
        pairs = [pair for pair in PATCH_RELEASES if missing.isdisjoint(pair)]
        packages = {release: folder / f"packages-{pair[0]}" for pair in pairs for release in pair}
        wanted = [*PROJECT["dependencies"], f"ray=={NEWEST.partition('/')[0]}", "-c", folder / "pins.txt"]

        def run(release: str, action: str, stored_by: str, *options: str) -> bool:
            program = ["-m", "tests.framework.core.coroutines.frames.waits", action, folder / f"{stored_by}.frames"]
            environment = os.environ | {"PYTHONPATH": str(packages[release])}
            failed = subprocess.run([pythons[release], *options, *program], cwd=ROOT, env=environment).returncode
            if failed:
                print(f"versions: Python {release} FAILED to {action} the frames of {stored_by}", *options, flush=True)
            return not failed

        results = []
        for early, late in pairs:
            target = ["--python", pythons[early], "--target", packages[early]]
            subprocess.run([*UV, "pip", "install", *target, *wanted], check=True)
            results += [run(early, "store", early), run(late, "store", late)]
            results += [run(late, "continue", early), run(early, "continue", late), run(late, "continue", early, "-OO")]
        for (_, older), (_, newer) in pairwise(pairs):
            results += [run(newer, "drop", older), run(older, "drop", newer)]
    print(f"versions: frames {'passed' if all(results) else 'FAILED'} in {time.monotonic() - began:.0f} s", flush=True)
    return all(results)


if __name__ == "__main__":
    results = [frames_pass() if each == FRAMES else passes(each) for each in sys.argv[1:] or (FRAMES, OLDEST, NEWEST)]
    sys.exit(not all(results))
