"""State machine replication without I/O: the consensus log and the state machines that run on it."""

from functools import partial
from typing import TYPE_CHECKING

from rayrdma.legacy import moved_child

if not TYPE_CHECKING:  # a type checker would then accept any name
    __getattr__ = partial(moved_child, __name__)
