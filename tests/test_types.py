"""mypy and pyright report the errors that `typed_program.py` marks, and no others."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import typing
from pathlib import Path

import pytest

import rayrdma
from rayrdma.typed import blocking, direct

ROOT = Path(__file__).parents[1]
PROGRAM = Path(__file__).with_name("typed_program.py").read_text()

API = "decorator", "generics", "handle", "joined", "messages", "precedence", "replicated_class", "stand_in"
FOLLOWED = (
    *("rayrdma", "rayrdma.typed", "rayrdma.framework.spec.status", "rayrdma.framework.steps.step"),
    *(f"rayrdma.framework.api.{module}" for module in (*API, "status_types", "steps", "transactions")),
    *("ray", "ray.actor", "ray._private.worker"),
)
"""The modules that mypy reads. All of Ray and rayrdma would take half a minute."""
MYPY_CONFIG = f"""
[mypy]
strict = True
plugins = rayrdma.mypy_plugin
mypy_path = {ROOT}
follow_imports = skip
[mypy-{",".join(FOLLOWED)}]
follow_imports = silent
"""


def run(directory: Path, *command: str) -> str:
    environment = os.environ | {"PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"}  # do not look for a newer pyright online
    ran = subprocess.run(
        [sys.executable, "-m", *command], cwd=directory, env=environment, capture_output=True, text=True
    )
    assert ran.returncode == 1, ran.stdout + ran.stderr
    return ran.stdout


def check_errors(checker: str, errors: dict[int, str]) -> None:
    """Compare a checker's messages, by line number, with the program's comments."""
    lines = dict(enumerate(PROGRAM.splitlines(), start=1))
    marked = {number for number, line in lines.items() if checker in line.partition("# error:")[2]}
    wrong = sorted(marked ^ errors.keys())
    assert not wrong, "\n".join(f"{lines[number].strip()}: {errors.get(number, 'no error')}" for number in wrong)


@pytest.mark.slow
def test_mypy(tmp_path: Path) -> None:
    (tmp_path / "mypy.ini").write_text(MYPY_CONFIG)
    (tmp_path / "program.py").write_text(PROGRAM)
    found = re.findall(r"(?m)^program\.py:(\d+): error: (.*)", run(tmp_path, "mypy", "program.py"))
    check_errors("mypy", {int(number): message for number, message in found})

    # In a second run, the decorated classes come from mypy's cache.
    (tmp_path / "caller.py").write_text(
        "from program import Greeter, Shop\nreveal_type(Shop.remote().size)\nGreeter.options().remote(1)\n"
    )
    output = run(tmp_path, "mypy", "program.py", "caller.py")
    assert re.search(r'caller\.py:2: note: Revealed type is "(builtins\.)?int"', output)
    assert re.findall(r"caller\.py:(\d+): error: .*\[(\S+)\]", output) == [("3", "arg-type")]


@pytest.mark.slow
def test_pyright(tmp_path: Path) -> None:
    (tmp_path / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
    (tmp_path / "program.py").write_text(PROGRAM)
    report = json.loads(run(tmp_path, "pyright", "--outputjson", "--pythonpath", sys.executable, "program.py"))
    found = report["generalDiagnostics"]
    check_errors("pyright", {each["range"]["start"]["line"] + 1: each["message"] for each in found})


@pytest.mark.parametrize("view", [direct, blocking])
def test_a_view_is_its_argument(view: typing.Any) -> None:
    assert view(argument := object()) is argument


def test_annotations_can_be_evaluated_and_a_decorated_class_does_not_become_generic() -> None:
    @rayrdma.replicated
    class Base:
        def get(self) -> int:
            return 1

    T = typing.TypeVar("T")

    class Derived(Base, typing.Generic[T]):
        pass

    assert Derived[int]().get() == 1
    assert typing.get_args(rayrdma.Handle[Base] | None) == (rayrdma.Handle[Base], type(None))
    assert list[Base].__parameters__ == ()
