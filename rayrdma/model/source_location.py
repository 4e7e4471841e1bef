"""Find the line of protocol code in a stack trace, skipping frames of this library, Python and installed packages."""

from __future__ import annotations

import linecache
import sys
import sysconfig
import traceback
from collections.abc import Iterable
from types import FrameType

_PACKAGE = __file__.rpartition("/model/")[0]
_PROTOCOL_PATHS = tuple(
    f"{_PACKAGE}/{package}/" for package in ("protocols", "framework/core", "laboratory/faults/byzantine")
)
_LIBRARY_PATHS = (f"{_PACKAGE}/", "<", *(f"{sysconfig.get_path(name)}/" for name in ("stdlib", "purelib", "platlib")))

Line = tuple[FrameType, int]


def protocol_source_location(lines: Iterable[Line]) -> str:
    """Return the file, line, function and source text of the innermost frame that is protocol code.

    ``lines`` lists the stack, outermost frame first. If no frame is protocol code, the innermost frame is described.
    """
    lines = list(lines)
    frame, number = next((line for line in reversed(lines) if is_protocol_frame(line)), lines[-1])
    file = frame.f_code.co_filename
    where = f"{file}, line {number}, in {frame.f_code.co_name}"
    source = linecache.getline(file, number).strip()
    return f"{where}: {source}" if source else where


def caller_location() -> str:
    """Return the `protocol_source_location` of the call that is in progress."""
    return protocol_source_location(reversed([*traceback.walk_stack(sys._getframe(1))]))


def is_protocol_frame(line: Line) -> bool:
    """Return whether a frame is protocol code: a user's file, or this library's protocols, replication or attacks."""
    file = line[0].f_code.co_filename
    return file.startswith(_PROTOCOL_PATHS) or not is_library_file(file)


def is_library_file(file: str) -> bool:
    """Return whether a file belongs to this library, to Python or to an installed package."""
    return file.startswith(_LIBRARY_PATHS)


def restore_module(cls: type) -> None:
    """Give a class that ``type(...)`` is creating the module of its creator. With `abc.ABCMeta`, Python names `abc`."""
    if cls.__module__ == "abc":
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe(1)))
        modules = (each.f_globals.get("__name__") for each in frames if each.f_code.co_name != "__init_subclass__")
        cls.__module__ = next((each for each in modules if each not in ("abc", "types")), None) or "__main__"
