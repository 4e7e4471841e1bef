"""While a command works, and what it prints in the end."""

from __future__ import annotations

import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import TypeVar

import msgspec
from rich.console import Console, RenderableType
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from rayrdma.inputs.scenario import ENGINES
from rayrdma.model.errors import RayrdmaError
from rayrdma.results import terminal

from .codes import INTERRUPTED

T = TypeVar("T")
Tell = Callable[[str, int, int], None]
"""Called with (what is being done, parts done, parts)."""
SILENT_SECONDS = 10.0
"""After which a log says how far it is."""


class Interrupted(RayrdmaError):
    """Somebody pressed Ctrl-C. (typer would end without a word.)"""

    exit_code = INTERRUPTED


class _Bar(Progress):
    """A bar with something above it."""

    above: Callable[[], RenderableType] | None = None

    def get_renderables(self) -> Iterable[RenderableType]:
        if self.above is not None:
            yield self.above()
        yield from super().get_renderables()


@contextmanager
def working(lines: bool, above: Callable[[], RenderableType] | None = None) -> Iterator[Tell]:
    """Something that may take long: Ctrl-C is one line, and standard error says how far it is.

    Args:
        lines: whether that is said in a log, too, which has no bar.
        above: what a terminal shows above the bar.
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
            with _logging(console) as tell:
                yield tell
        else:
            yield lambda what, done, steps: None
    except KeyboardInterrupt as error:
        raise Interrupted("interrupted") from error


@contextmanager
def _logging(console: Console) -> Iterator[Tell]:
    """Write a line for whatever is begun, and every ten seconds one that says how far it is."""
    now, began, over = ("working", 0, 1), time.monotonic(), threading.Event()

    def tell(what: str, done: int, steps: int) -> None:
        nonlocal now
        if what != now[0]:
            console.print(what, soft_wrap=True)
        now = what, done, steps

    def go_on() -> None:
        while not over.wait(SILENT_SECONDS):
            what, done, steps = now
            console.print(f"{what} ({done} of {steps} parts done, {time.monotonic() - began:.0f} s)", soft_wrap=True)

    telling = threading.Thread(target=go_on, daemon=True)
    telling.start()
    try:
        yield tell
    finally:
        over.set()
        telling.join()


def warn(line: str) -> None:
    """Say on standard error that a command, which goes on, does not do all that it was asked to."""
    print(f"rayrdma: warning: {line}", file=sys.stderr)


def warn_unused(engine: str, of_ray: Mapping[str, object], of_simulator: Mapping[str, object] = {}) -> None:
    """Warn of options that only the other engine uses; each name maps to something true if it was given."""
    this, other, options = ("Ray", "sim", of_simulator) if engine == "ray" else ("the simulator", "ray", of_ray)
    if engine in ENGINES and (given := [name for name, value in options.items() if value]):
        warn(f"{this} runs this, and ignores {' and '.join(given)}; did you mean --engine {other}?")


def put(found: T, as_json: bool, show: Callable[[Console, T], None]) -> None:
    """Print what came of a command: one JSON object, or for people."""
    if as_json:
        said = msgspec.json.encode(found) + b"\n"
        if hasattr(sys.stdout, "buffer"):
            sys.stdout.buffer.write(said)  # in UTF-8, whatever the terminal's encoding is
        else:  # a notebook, or whoever else catches it as text
            sys.stdout.write(said.decode())
    else:
        show(terminal.console(), found)
