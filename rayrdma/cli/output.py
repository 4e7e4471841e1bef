"""Progress reports, warnings and final output of a command."""

from __future__ import annotations

import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TypeVar

import msgspec
from rich.console import Console, RenderableType
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from rayrdma.cli.codes import INTERRUPTED
from rayrdma.laboratory.inputs.scenario import ENGINES
from rayrdma.model.errors import RayrdmaError, UsageError
from rayrdma.terminal import console as stdout_console

T = TypeVar("T")
ReportProgress = Callable[[str, int, int], None]
"""A progress callback. Its arguments are a description of the current activity, the parts done and the total parts."""
PROGRESS_LOG_INTERVAL_S = 10.0
"""Seconds between progress lines when standard error is not a terminal."""


class Interrupted(RayrdmaError):
    """The user pressed Ctrl-C. Raised in place of KeyboardInterrupt, on which Typer would exit without a message."""

    exit_code = INTERRUPTED


class _Bar(Progress):
    """A progress bar with optional content above it, such as a partly filled table."""

    above: Callable[[], RenderableType] | None = None

    def get_renderables(self) -> Iterable[RenderableType]:
        if self.above is not None:
            yield self.above()
        yield from super().get_renderables()


@contextmanager
def progress_reporter(lines: bool, above: Callable[[], RenderableType] | None = None) -> Iterator[ReportProgress]:
    """Yield a callback that reports progress on standard error, and convert Ctrl-C into `Interrupted`.

    Args:
        lines: whether to print progress lines if standard error is not a terminal. A terminal always gets a progress
            bar.
        above: returns the content to show above the progress bar.
    """
    console = Console(stderr=True, highlight=False, markup=False, emoji=False)
    columns = TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn()
    try:
        if console.is_terminal:
            with _Bar(*columns, console=console, transient=True) as bar:
                bar.above = above
                task = bar.add_task("", total=None)
                yield lambda what, done, steps: bar.update(task, description=what, completed=done, total=steps)
        elif lines:
            with _progress_log(console) as report:
                yield report
        else:
            yield lambda what, done, steps: None
    except KeyboardInterrupt as error:
        raise Interrupted("interrupted") from error


@contextmanager
def _progress_log(console: Console) -> Iterator[ReportProgress]:
    """Yield a progress callback that prints a line for each new activity, and a progress line every ten seconds.

    What follows a semicolon in a description, such as the time left, does not make a new activity.
    """
    now, started_at, finished = ("working", 0, 1), time.monotonic(), threading.Event()

    def report(what: str, done: int, steps: int) -> None:
        nonlocal now
        if what.partition(";")[0] != now[0].partition(";")[0]:
            console.print(what, soft_wrap=True)
        now = what, done, steps

    def report_periodically() -> None:
        while not finished.wait(PROGRESS_LOG_INTERVAL_S):
            what, done, steps = now
            console.print(
                f"{what} ({done} of {steps} parts done, {time.monotonic() - started_at:.0f} s)", soft_wrap=True
            )

    reporter = threading.Thread(target=report_periodically, daemon=True)
    reporter.start()
    try:
        yield report
    finally:
        finished.set()
        reporter.join()


def warn(line: str) -> None:
    """Print a warning on standard error. The command continues."""
    print(f"rayrdma: warning: {line}", file=sys.stderr)


@contextmanager
def warnings_as_lines() -> Iterator[None]:
    """Print each different warning of a block with `warn`, after the block has succeeded."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        yield
    for line in dict.fromkeys(str(warning.message) for warning in caught):
        warn(line)


def refuse_unused(engine: str, ray_options: Mapping[str, object], simulator_options: Mapping[str, object] = {}) -> None:
    """Raise UsageError for options that the selected engine would ignore, so that it would test something else.

    Args:
        engine: the selected engine, ``ray`` or ``sim``.
        ray_options: maps each option that only Ray uses to a value that is truthy if the option was passed.
        simulator_options: maps each option that only the simulator uses to a value that is truthy if it was passed.
    """
    this, other, options = (
        ("Ray", "sim", simulator_options) if engine == "ray" else ("the simulator", "ray", ray_options)
    )
    if engine in ENGINES and (given := [name for name, value in options.items() if value]):
        raise UsageError(f"{this} has no {' and no '.join(given)}; omit that, or use --engine {other}")


def print_command_result(found: T, as_json: bool, show: Callable[[Console, T], None]) -> None:
    """Print a command's result: as one line of JSON if ``as_json`` is set, otherwise by calling ``show``."""
    if as_json:
        encoded = msgspec.json.encode(found) + b"\n"
        if hasattr(sys.stdout, "buffer"):
            sys.stdout.buffer.write(encoded)  # JSON is always UTF-8, whatever the terminal's encoding
        else:  # a notebook or a redirect_stdout() target accepts only text
            sys.stdout.write(encoded.decode())
    else:
        show(stdout_console(), found)
