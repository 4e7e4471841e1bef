"""Finds a file that one process writes and another reads, and offers the audit hook that sees files being opened."""

from __future__ import annotations

import os
import sys
from collections import defaultdict
from collections.abc import Callable, Collection
from types import FrameType
from typing import Any, NamedTuple

from .protocol import Protocol
from .tasks import Task

Listener = Callable[[str, tuple[Any, ...], FrameType], None]
"""Takes an audit event, its arguments, and the frame that has raised it."""

_FILE_EVENTS = frozenset(("open", "os.rename", "os.mkdir", "os.listdir", "os.scandir"))
_listeners: list[Listener] = []


def listen(listener: Listener) -> None:
    """Report the events of files from now on. The hook cannot be removed, and slows down every call of ``id``."""
    if not _listeners:
        sys.addaudithook(_audit)
    if listener not in _listeners:
        _listeners.append(listener)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event in _FILE_EVENTS and (caller := sys._getframe().f_back) is not None:
        for listener in _listeners:
            listener(event, arguments, caller)


class FileUse(NamedTuple):
    """A process has opened a file for writing, or else for reading."""

    path: str
    process: int
    writes: bool


_uses: set[FileUse] | None = None


def record_uses(uses: set[FileUse] | None) -> None:
    """Add the files that processes open to a set from now on, or to none."""
    global _uses
    _uses = uses
    if uses is not None:
        listen(_on_event)


def _on_event(event: str, arguments: tuple[Any, ...], caller: FrameType) -> None:
    if (uses := _uses) is None or event not in ("open", "os.rename"):
        return
    name, flags = (arguments[0], arguments[2]) if event == "open" else (arguments[1], os.O_WRONLY)
    if isinstance(name, int) or (process := _running_process(caller)) is None:
        return
    path, access = os.path.realpath(os.fsdecode(name)), flags & os.O_ACCMODE
    if os.path.exists(path) and not os.path.isfile(path):  # such as /dev/null
        return
    if access != os.O_RDONLY:
        uses.add(FileUse(path, process, writes=True))
    if access != os.O_WRONLY or flags & os.O_EXCL:  # an exclusive creation shows whether another came first
        uses.add(FileUse(path, process, writes=False))


def _running_process(frame: FrameType | None) -> int | None:
    """Return the process whose step or constructor has made a call, unless rayrdma or an import has made it."""
    if frame is None or str(frame.f_globals.get("__name__")).startswith("rayrdma."):
        return None
    while frame is not None and not frame.f_code.co_filename.startswith("<frozen importlib"):
        owner = frame.f_locals.get("self") if frame.f_code.co_name in ("step", "__init__") else None
        if isinstance(owner, Task | Protocol):
            return getattr(getattr(owner, "process", None), "id", None)
        frame = frame.f_back
    return None


def shared_file(uses: Collection[FileUse]) -> str | None:
    """Return the name of a file that one process writes and another reads. Their order is up to the schedule."""
    readers: defaultdict[str, set[int]] = defaultdict(set)
    for use in uses:
        if not use.writes:
            readers[use.path].add(use.process)
    shared = (use.path for use in sorted(uses) if use.writes and readers[use.path] - {use.process})
    return next((f"the file {path}" for path in shared), None)
