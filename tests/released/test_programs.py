"""Programs that were written for a release print what they printed there. Each runs in its own simulated cluster."""

import runpy
from pathlib import Path

import pytest

PROGRAMS = sorted((Path(__file__).parent / "programs").glob("*/*.py"))


@pytest.mark.world
@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.stem)
def test_the_output_is_unchanged(program, capsys):
    runpy.run_path(str(program), run_name="__main__")
    assert capsys.readouterr().out == program.with_suffix(".out").read_text()
