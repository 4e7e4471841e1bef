"""What can not be written, or is nobody's fault but ours, is never taken for a verdict: exit code 1 means violated."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from rayrdma.__main__ import main as start
from rayrdma.cli.output import progress_reporter
from rayrdma.laboratory.experiment import Experiment
from tests.cli.command import Command, Finished, environment

RUN = "run paxos"


def shell(line: str, folder: Path, **more: str) -> Finished:
    """Run a line in which ``rayrdma`` is this checkout's; its code is that of the first that fails."""
    line = f'set -o pipefail; rayrdma() {{ "{sys.executable}" -m rayrdma "$@"; }}; {line}'
    done = subprocess.run(["bash", "-c", line], cwd=folder, env=environment(**more), capture_output=True)
    return Finished(done.returncode, done.stdout.decode(), done.stderr.decode())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "said"),
    [
        (f"{RUN} >/dev/full", "cannot write to standard output: No space left on device\n"),
        ("run --help >/dev/full", "cannot write to standard output: No space left on device\n"),
        (f"{RUN} >&-", "standard output is closed; redirect it to /dev/null to discard the output\n"),
    ],
)
def test_an_answer_that_can_not_be_written_is_one_line_and_74(tmp_path: Path, line: str, said: str) -> None:
    finished = shell(f"rayrdma {line}", tmp_path)
    assert (finished.code, finished.said()) == (74, said)


@pytest.mark.slow
def test_a_disk_that_fills_up_is_one_line_and_74(tmp_path: Path) -> None:
    finished = shell(f"ulimit -f 16; rayrdma {RUN} --rounds 100", tmp_path)
    assert finished.code == 74
    assert finished.output.startswith("paxos  decided")
    (said,) = finished.errors.splitlines()
    assert said.startswith(f"rayrdma: cannot write {tmp_path}/runs/paxos/")


@pytest.mark.slow
@pytest.mark.parametrize("line", [f"{RUN} --json | true", "run --help | head -1 >/dev/null", f"{RUN} 2>&- >/dev/null"])
def test_who_does_not_listen_is_no_fault(tmp_path: Path, line: str) -> None:
    assert shell(f"rayrdma {line}", tmp_path) == Finished(0, "", "")


@pytest.mark.slow
def test_a_verdict_stands_though_nobody_reads_it_or_its_error(tmp_path: Path) -> None:
    assert shell("rayrdma run disk-paxos --crash m0@0,m1@0 | true", tmp_path).code == 2
    assert shell("rayrdma run raft 2>/dev/full", tmp_path).code == 64


@pytest.mark.slow
def test_letters_that_the_terminal_lacks_are_escaped_and_json_is_utf_8(tmp_path: Path) -> None:
    for option, shown in (("", r"decision    '\u03bb' by p0, p1, p2"), ("--json", '"decisions":{"p0":"λ"')):
        finished = shell(f"rayrdma {RUN} --inputs λ,λ,λ {option}", tmp_path, PYTHONIOENCODING="ascii")
        assert (finished.code, finished.errors) == (0, "")
        assert shown in finished.output


def test_ctrl_c_ends_it_without_a_word_while_modules_load(monkeypatch: pytest.MonkeyPatch) -> None:
    handlers, usual = [], signal.getsignal(signal.SIGINT)  # ignored in the background of a script

    class Cli(ModuleType):
        @property
        def main(self) -> Callable[[], int]:
            handlers.append(signal.getsignal(signal.SIGINT))
            return lambda: handlers.append(signal.getsignal(signal.SIGINT)) or 0

    monkeypatch.setitem(sys.modules, "rayrdma.cli", Cli("rayrdma.cli"))
    assert start() == 0
    assert handlers == [signal.SIG_DFL, usual]


@pytest.mark.parametrize("error", [KeyError("colour"), BrokenPipeError(32, "Broken pipe")], ids=repr)
def test_our_own_mistake_is_one_line_and_70(
    rayrdma: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def run(*_: object, **__: object) -> None:
        raise error

    monkeypatch.setattr(Experiment, "run", run)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    finished = rayrdma("run", "paxos")
    assert finished.code == 70
    what, _, file = finished.said().rstrip().partition("; please report it and attach ")
    assert what == f"internal error: {type(error).__name__}: {error}"
    assert f"line {run.__code__.co_firstlineno + 1}, in run" in Path(file).read_text()
    monkeypatch.setattr(tempfile, "tempdir", os.devnull)
    assert rayrdma("run", "paxos").said() == f"{what}\n"


def test_a_log_is_told_how_far_the_work_is_though_nothing_new_begins(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rayrdma.cli.output.PROGRESS_LOG_INTERVAL_S", 0.001)
    told = ""
    with progress_reporter(lines=True) as tell:
        tell("counting [all] sheep", 2, 5)
        while "counting [all] sheep (2 of 5 parts done, 0 s)\n" not in told:
            told += capsys.readouterr().err
    assert "counting [all] sheep\n" in told
