"""Records the files that a worker's points import or read, so that a sweep notices an edit of one of them.

`code_digest` covers the code that a protocol names, which may have no file. Only a run shows what else it loads.
"""

from __future__ import annotations

import hashlib
import os
import sys
import sysconfig
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from importlib.util import source_from_cache
from pathlib import Path
from typing import Any

Digests = Mapping[str, str]
"""The digest of each file, by its path. A path in the working directory is relative, because a job's changes."""
MISSING = "missing"
"""The digest of a file that cannot be read. Creating such a file is an edit too."""

_read: dict[str, str] = {}
"""The files that this process has read, as it first saw them. A later point uses a module without opening it again."""
_written: set[str] = set()
_is_watching = False


@contextmanager
def watching_files() -> Iterator[None]:
    """Record the files that this process opens, for `used_files`."""
    global _is_watching
    _install_hook()
    _is_watching = True
    try:
        yield
    finally:
        _is_watching = False


def used_files() -> Digests:
    """Return the files that were read while watching. One that was also written is a point's output, not its input."""
    return {_shorten(path): digest for path, digest in _read.items() if path not in _written}


def have_changed(files: Digests) -> bool:
    """Return whether any of the files now has another content."""
    return any(_digest(path) != digest for path, digest in files.items())


@cache
def _install_hook() -> None:
    """Add the audit hook, which can never be removed again."""
    _library_folders()  # this opens files itself
    sys.addaudithook(_audit)


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "open" or not _is_watching or isinstance(arguments[0], int):
        return
    # A traceback reads the source of each frame, such as a script in which only the number of seeds will change.
    if sys._getframe(1).f_globals.get("__name__") == "tokenize":
        return
    name, _, flags = arguments
    path = os.path.abspath(os.fsdecode(name))
    if path.startswith(_library_folders()) or "-packages/" in path:
        return
    if flags & os.O_ACCMODE != os.O_RDONLY:
        _written.add(path)
        return
    with suppress(ValueError):  # an import opens only the cached bytecode of an unchanged module
        path = source_from_cache(path) if path.endswith(".pyc") else path
    if path not in _read:
        _read[path] = MISSING  # first, because reading the file calls this hook again
        _read[path] = _digest(path)


@cache
def _library_folders() -> tuple[str, ...]:
    package = Path(__file__).parents[__name__.count(".") - 1]
    return tuple(f"{folder}/" for folder in (sysconfig.get_path("stdlib"), package, "/proc", "/sys"))


def _digest(path: str) -> str:
    try:
        if not Path(path).is_file():  # reading a pipe or a device might never end
            return MISSING
        with open(path, "rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except OSError:
        return MISSING


def _shorten(path: str) -> str:
    return path.removeprefix(f"{os.getcwd()}/")
