"""Counts the bytes that a thread writes to files and pipes, apart from its printed and logged output.

The count shows an effect that raises no audit event: a write by compiled code, or to a file that is already open.
"""

from __future__ import annotations

import os
import sys
import time
from _thread import _local
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

OUTPUT_DESCRIPTORS = 1, 2
COUNTERS_PATH = "/proc/thread-self/io"
FILE_TIME_RESOLUTION_S = 2.0


class _Meter(_local):
    """One thread's measurement. ``excused`` is the size of its output so far; None while it does not measure."""

    excused: int | None = None


_meter = _Meter()
_NOT_MEASURING = nullcontext()


def _written() -> int:
    """Return the kernel's count for this thread, less what has reached the standard output and error in files."""
    try:
        with open(COUNTERS_PATH, "rb") as counters:
            written = int(counters.read().split()[3])
    except OSError:  # the kernel keeps no counters
        return 0
    positions = {}
    for descriptor in OUTPUT_DESCRIPTORS:
        with suppress(OSError):  # it is a pipe or a terminal
            positions[os.fstat(descriptor).st_ino] = os.lseek(descriptor, 0, os.SEEK_CUR)
    return written - sum(positions.values())


def start_measuring() -> Callable[[], bool]:
    """Start a measurement. Return a function that ends it, and returns whether the thread has written meanwhile."""
    before, modules = _written(), len(sys.modules)
    began = time.time() - FILE_TIME_RESOLUTION_S
    _meter.excused = 0

    def has_written() -> bool:
        excused, _meter.excused = _meter.excused or 0, None
        return _written() - excused - _bytecode_size(modules, began) > before

    return has_written


def _bytecode_size(module_count: int, since: float) -> int:
    """Return the size of the bytecode that the imports after the first ``module_count`` have written since a time."""
    size, modules = 0, [*sys.modules.values()][module_count:] if len(sys.modules) > module_count else []
    for module in modules:
        with suppress(OSError, AttributeError, TypeError):  # the module has no such file
            status = os.stat(vars(module).get("__cached__"))  # type: ignore[arg-type]
            size += status.st_size if status.st_mtime >= since else 0
    return size


@contextmanager
def _excusing() -> Iterator[None]:
    before, excused = _written(), _meter.excused or 0
    try:
        yield
    finally:
        _meter.excused = excused + _written() - before


def as_output() -> AbstractContextManager[None]:
    """Return a context manager in which writes do not count, because a replay does not repeat them."""
    return _NOT_MEASURING if _meter.excused is None else _excusing()
