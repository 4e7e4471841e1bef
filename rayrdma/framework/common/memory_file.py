"""Creates unnamed files in memory. They take no space from /dev/shm, which may be small or promised to Ray."""

from __future__ import annotations

import ctypes
import os
from tempfile import TemporaryFile

MFD_CLOEXEC = 1
_libc = ctypes.CDLL(None)  # conda's Python lacks os.memfd_create


def create_memory_file() -> int:
    """Return the descriptor of a new, empty file."""
    descriptor: int = _libc.memfd_create(b"rayrdma", MFD_CLOEXEC) if hasattr(_libc, "memfd_create") else -1
    if descriptor >= 0:
        return descriptor
    with TemporaryFile() as file:  # the C library is too old, or a sandbox forbids the call
        return os.dup(file.fileno())
