"""The wheel and the sdist contain the whole package, and build with or without an installed compiler."""

import os
import shutil
import subprocess
import sys
import textwrap
import zipfile
from pathlib import Path

import pytest

from rayrdma.version import VERSION
from tests.commands import ENVIRONMENT, succeed
from tests.needs import require_compiler

ROOT = Path(__file__).resolve().parent.parent


def build(kind: str, source: Path, into: Path) -> Path:
    """Calls the build backend as pip does, without isolation and without a network."""
    into.mkdir(parents=True, exist_ok=True)
    program = f"import sys; from setuptools import build_meta; build_meta.build_{kind}(sys.argv[1])"
    succeed(sys.executable, "-c", program, into, cwd=source)
    (built,) = into.iterdir()
    return built


def copy_checkout(into: Path) -> Path:
    """Return a copy of the checkout, so that a build leaves nothing in it."""
    require_compiler()
    copy = into / "rayrdma"
    not_sources = shutil.ignore_patterns(".*", "__pycache__", "*.egg-info", "*.so", "build", "dist", "runs")
    shutil.copytree(ROOT, copy, symlinks=True, ignore=not_sources)
    return copy


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return copy_checkout(tmp_path_factory.mktemp("checkout"))


@pytest.fixture(scope="module")
def wheel(source: Path) -> Path:
    return build("wheel", source, source.parent / "wheel")


def names(wheel: Path) -> set[str]:
    return set(zipfile.ZipFile(wheel).namelist())


def test_the_wheel_takes_no_generic_name(wheel: Path):
    tops = {name.split("/")[0] for name in names(wheel)}
    assert tops == {"rayrdma", f"rayrdma-{VERSION}.dist-info"}


def test_the_wheel_holds_every_module(source: Path, wheel: Path):
    modules = {
        str(Path(folder, file).relative_to(source))
        for folder, _, files in os.walk(source / "rayrdma", followlinks=True)
        for file in files
        if file.endswith(".py")
    }
    assert {"rayrdma/actors/__init__.py", "rayrdma/clusters/__init__.py"} <= modules
    assert {name for name in names(wheel) if name.endswith(".py")} == modules


def test_the_wheel_holds_what_a_diagram_is_walked_with(wheel: Path):
    files = "walk.css", "walk.html", "walk.js", "causes.js", "view.js", "panels.js"
    assert {f"rayrdma/laboratory/results/diagram/walk/{file}" for file in files} <= names(wheel)


def test_the_wheel_is_typed_and_licensed_and_brings_the_command(wheel: Path):
    info = f"rayrdma-{VERSION}.dist-info"
    assert {"rayrdma/py.typed", "rayrdma/__init__.pyi", f"{info}/licenses/LICENSE"} <= names(wheel)
    assert "rayrdma = rayrdma.__main__:main" in zipfile.ZipFile(wheel).read(f"{info}/entry_points.txt").decode()


def test_a_wheel_from_the_sdist_is_the_same(source: Path, wheel: Path, tmp_path: Path):
    shutil.unpack_archive(build("sdist", source, tmp_path / "sdist"), tmp_path)
    (unpacked,) = tmp_path.glob("rayrdma-*")
    assert names(build("wheel", unpacked, tmp_path / "wheel")) == names(wheel)


def check_installed(wheel: Path, folder: Path):
    """Install a wheel, and import what is compiled in it, which writes nothing there."""
    installed = folder / "installed"
    succeed(sys.executable, "-m", "pip", "install", "--no-deps", "--no-index", "-t", installed, wheel, cwd=folder)
    before = sorted(installed.rglob("*"))
    program = """
        import rayrdma.actors, rayrdma.clusters.attack_kernels
        import rayrdma.laboratory.simulator.batch.kernels, rayrdma.transports.shm
        print(rayrdma.actors.__file__, rayrdma.clusters.__file__)"""
    variables = {"PYTHONPATH": str(installed), "PYTHONDONTWRITEBYTECODE": "1"}
    printed = succeed(sys.executable, "-c", textwrap.dedent(program), cwd=folder, **variables)
    assert printed.split() == [str(installed / "rayrdma" / part / "__init__.py") for part in ("actors", "clusters")]
    assert sorted(installed.rglob("*")) == before


def test_an_installed_wheel_imports(wheel: Path, tmp_path: Path):
    assert wheel.name.startswith(f"rayrdma-{VERSION}-cp311-abi3-")  # for every Python from 3.11 on
    check_installed(wheel, tmp_path)


def test_without_a_compiler_that_of_a_package_builds_the_wheel(
    source: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    """Here the package is a stand-in that calls the compiler of this machine."""
    package = tmp_path / "ziglang"
    package.mkdir()
    program = f"""
        import os, sys
        assert sys.argv[1:3] == ["cc", "-mcpu=baseline"]
        os.environ["PATH"] = {os.environ["PATH"]!r}
        os.execvp("cc", ["cc", *sys.argv[3:]])"""
    (package / "__main__.py").write_text(textwrap.dedent(program))
    copy = shutil.copytree(source, tmp_path / "source", symlinks=True, ignore=shutil.ignore_patterns("build"))
    without = {"PATH": str(tmp_path), "PYTHONPATH": str(tmp_path)}
    program = "from setuptools import build_meta; print(build_meta.get_requires_for_build_wheel())"
    assert succeed(sys.executable, "-c", program, cwd=copy, **without).splitlines()[-1] == "['ziglang']"
    for name, value in without.items():
        monkeypatch.setitem(ENVIRONMENT, name, value)
    built = build("wheel", copy, tmp_path / "wheel")
    monkeypatch.undo()
    check_installed(built, tmp_path)


def test_the_build_on_windows_ends_with_advice() -> None:
    setup = Path(__file__).parents[1] / "setup.py"
    program = f"import runpy, sys, setuptools.command.build_ext; sys.platform = 'win32'; runpy.run_path({str(setup)!r})"
    built = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (built.returncode, built.stderr.count("\n"), "WSL 2" in built.stderr) == (1, 1, True)
