"""Counts the bytes that a thread writes to files and pipes, apart from its printed and logged output.

The count shows an effect that raises no audit event: a write by compiled code, or to a file that is already open.
"""

from __future__ import annotations

import os
from _thread import _local
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

OUTPUT_DESCRIPTORS = 1, 2
COUNTERS_PATH = "/proc/thread-self/io"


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
    before = _written()
    _meter.excused = 0

    def has_written() -> bool:
        excused, _meter.excused = _meter.excused or 0, None
        return _written() - excused > before

    return has_written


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
