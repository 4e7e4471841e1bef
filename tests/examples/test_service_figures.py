"""Each command in `examples/services/README.md` draws the figure that the text names."""

import re
import shlex
from pathlib import Path

import pytest

from rayrdma.cli import main
from tests.cli.command import ROOT

README = (ROOT / "examples/services/README.md").read_text(encoding="utf-8")
FIGURES = re.findall(r"(?m)^\$ rayrdma (sweep .*)\n```\n\nThe figure is `(.*?)`", README)


def test_each_command_names_its_figure():
    assert len(FIGURES) == README.count("$ rayrdma") == 4


@pytest.mark.slow
@pytest.mark.parametrize(("command", "figure"), FIGURES, ids=[figure for _, figure in FIGURES])
def test_the_command_draws_the_figure(command, figure, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("examples").symlink_to(ROOT / "examples")
    assert main([*shlex.split(command), "--seeds", "1"]) == 0
    assert Path(figure).is_file()
