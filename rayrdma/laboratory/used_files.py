"""Records the files that a point imports, reads, lists or looks for, so that a sweep notices an edit of one of them.

The sweep's `code_digest` covers the code that a protocol names, which may have no file. Only a run shows what
else it loads.
"""

from __future__ import annotations

import hashlib
import os
import sys
import sysconfig
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache, wraps
from importlib.util import source_from_cache
from itertools import product
from pathlib import Path
from types import FrameType
from typing import Any

from rayrdma.model.shared_files import listen

Digests = Mapping[str, str]
"""The digest of each file, by its path. A path in the working directory is relative, because a job's changes."""
EXISTS, LISTING = "exists:", "listing:"
"""The prefixes of a path for which only its existence counts, or only the names in that directory."""
MISSING = "missing"
"""The digest of a file that cannot be read. Creating such a file is an edit too."""
_PROBES = "stat", "lstat", "access"
"""The functions of `os` through which Python finds out whether a file exists. They raise no audit event."""
_IMPORT_MODULES = "importlib", "_frozen_importlib"
_JOB_COPIES = "/runtime_resources/"
"""A part of the paths under which Ray keeps temporary copies of a job's files."""

_read: dict[tuple[str, str], str] = {}
"""What this process has used, by prefix and path, as it first saw it. A later point does not open a module again."""
_written: set[str] = set()
_is_watching = False
_is_actor = False


@contextmanager
def watching_files(is_actor: bool = False) -> Iterator[None]:
    """Record the files that this process uses, for `used_files`.

    Args:
        is_actor: whether to leave out the files that rayrdma itself opens, which are then not the protocol's.
    """
    global _is_watching, _is_actor
    _install_hooks()
    _is_watching, _is_actor = True, is_actor
    try:
        yield
    finally:
        _is_watching = False


def used_files() -> Digests:
    """Return the files that were used while watching. One that was also written is a point's output, not its input."""
    # An actor's working directory is the driver's only if it is Ray's copy of that.
    is_relative = not _is_actor or _JOB_COPIES in os.getcwd()
    files = {
        prefix + (_shorten(path) if is_relative else path): digest
        for (prefix, path), digest in [*_read.items()]
        if path not in _written
    }
    return {name: digest for name, digest in files.items() if not (_is_actor and _JOB_COPIES in name)}


def as_local(files: Digests) -> Digests:
    """Return the `used_files` of an actor under the names that they have in this process."""
    return {prefix + _shorten(path): digest for name, digest in files.items() for prefix, path in [_split(name)]}


def have_changed(files: Digests) -> bool:
    """Return whether any of the files now has another content."""
    return any(_digest(*_split(name)) != digest for name, digest in files.items())


@cache
def _install_hooks() -> None:
    """Add the hooks. They are never removed again, so only workers and actors get them."""
    _library_folders()  # this opens files itself
    listen(_audit)
    sys.meta_path.append(_MissingModules())
    for name in _PROBES:
        setattr(os, name, _recording(getattr(os, name)))


class _MissingModules:
    """The last of Python's finders, which is asked only for a module that no other has found."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> None:
        """Record the files that would make an optional import of the user's code succeed."""
        frame = sys._getframe(1)
        while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith(_IMPORT_MODULES):
            frame = frame.f_back
        if _is_watching and _is_users_code(frame):
            for folder, ending in product(sys.path if path is None else path, ("", ".py")):
                _record(EXISTS, Path(folder, name.rpartition(".")[2] + ending))


def _recording(probe: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(probe)
    def recorded(path: Any, *arguments: Any, **named: Any) -> Any:
        if _is_watching and named.get("dir_fd") is None and _is_users_request(caller := sys._getframe(1)):
            _record(EXISTS, path)
            if probe.__name__ != "access" and _may_use_size(caller):
                _record("", path)
        return probe(path, *arguments, **named)

    for capable in os.supports_fd, os.supports_dir_fd, os.supports_follow_symlinks, os.supports_effective_ids:
        if probe in capable:
            capable.add(recorded)
    return recorded


def _may_use_size(caller: FrameType) -> bool:
    """Return whether the user's code gets the result of a ``stat``, unlike that of ``exists``."""
    while caller.f_back is not None and caller.f_code.co_name in ("stat", "lstat", "getsize"):
        caller = caller.f_back
    return _is_users_code(caller)


def _audit(event: str, arguments: tuple[Any, ...], caller: FrameType) -> None:
    if not _is_watching:
        return
    if event == "open":
        _on_open(caller, arguments[0], arguments[2])
    elif event == "os.mkdir" and (path := _users_path(arguments[0])):
        _written.add(path)
    elif event in ("os.listdir", "os.scandir") and _is_users_request(caller):
        _record(LISTING, arguments[0] or ".")


def _on_open(caller: FrameType, name: Any, flags: int) -> None:
    # A traceback reads the source of each frame, such as a script in which only the number of seeds will change.
    if caller.f_globals.get("__name__") == "tokenize" or not (path := _users_path(name)):
        return
    if flags & os.O_ACCMODE != os.O_RDONLY:
        _written.add(path)
    elif not _is_actor or _is_users_request(caller, may_import=True):
        with suppress(ValueError):  # an import opens only the cached bytecode of an unchanged module
            path = source_from_cache(path) if path.endswith(".pyc") else path
        _record("", path)


def _record(prefix: str, name: Any) -> None:
    if (path := _users_path(name)) and (prefix, path) not in _read:
        _read[prefix, path] = MISSING  # first, because reading the file calls the hooks again
        _read[prefix, path] = _digest(prefix, path)


def _users_path(name: Any) -> str | None:
    """Return the absolute path of a file, or None for a descriptor or a part of a library."""
    if not isinstance(name, str | bytes | os.PathLike):
        return None
    path = os.path.abspath(os.fsdecode(name))
    return None if _is_library(path) else path


def _is_library(path: str) -> bool:
    return path.startswith(_library_folders()) or "-packages/" in path


def _is_users_request(frame: FrameType | None, may_import: bool = False) -> bool:
    """Return whether the user's code has made a call, directly or through libraries other than rayrdma."""
    while frame is not None:
        package, file = str(frame.f_globals.get("__name__")).partition(".")[0], frame.f_code.co_filename
        # An import lists every directory in ``sys.path``, and a warning looks for the source of its line.
        if package in ("rayrdma", "linecache") or (file.startswith("<frozen importlib") and not may_import):
            return False
        if _is_users_code(frame):
            return True
        frame = frame.f_back
    return False


def _is_users_code(frame: FrameType) -> bool:
    package, file = str(frame.f_globals.get("__name__")).partition(".")[0], frame.f_code.co_filename
    return not (file.startswith("<frozen ") or _is_library(file) or package in ("ray", "rayrdma"))


@cache
def _library_folders() -> tuple[str, ...]:
    package = Path(__file__).parents[__name__.count(".") - 1]
    return tuple(f"{folder}/" for folder in (sysconfig.get_path("stdlib"), package, "/proc", "/sys"))


def _split(name: str) -> tuple[str, str]:
    prefix = next(filter(name.startswith, (EXISTS, LISTING)), "")
    return prefix, name.removeprefix(prefix)


def _digest(prefix: str, path: str) -> str:
    try:
        if prefix == EXISTS:
            return "directory" if Path(path).is_dir() else "file" if Path(path).exists() else MISSING
        if prefix == LISTING:
            names = sorted(entry.name for entry in Path(path).iterdir() if entry.name != "__pycache__")
            return hashlib.sha256(os.fsencode("/".join(names))).hexdigest()
        if not Path(path).is_file():  # reading a pipe or a device might never end
            return MISSING
        with open(path, "rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()
    except (OSError, ValueError):
        return MISSING


def _shorten(path: str) -> str:
    return "." if path == os.getcwd() else path.removeprefix(f"{os.getcwd()}/")
