"""Transports that carry memory operations and messages between OS processes."""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from rayrdma.legacy import moved_child

SHARED_MEMORY = Path("/dev/shm")
"""The directory whose files are shared memory for the processes of one host."""

if not TYPE_CHECKING:  # a type checker would then accept any name
    __getattr__ = partial(moved_child, __name__)
