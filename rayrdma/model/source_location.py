"""Find the line of protocol code in a stack trace, skipping frames of this library, Python and installed packages."""

from __future__ import annotations

import linecache
import sysconfig
from collections.abc import Iterable
from types import FrameType

_PACKAGE = __file__.rpartition("/model/")[0]
_PROTOCOL_PATHS = tuple(f"{_PACKAGE}/{package}/" for package in ("protocols", "replication", "faults"))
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


def is_protocol_frame(line: Line) -> bool:
    """Return whether a frame is protocol code: a user's file, or this library's protocols, replication or faults."""
    file = line[0].f_code.co_filename
    return file.startswith(_PROTOCOL_PATHS) or not file.startswith(_LIBRARY_PATHS)
