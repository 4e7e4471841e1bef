"""Permissions, which say who may read and write a region, and policies for changing them (P19, section 3).

A permission is three disjoint sets of processes: readers, writers, and those that may do both. A region's *legal-change
policy* is fixed when the region is created. The memory evaluates it, so a Byzantine process cannot bypass it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import TypeVar

from .errors import UsageError


class Permission:
    """The permission of a region: an immutable triple (R, W, RW) of disjoint sets of process ids.

    Args:
        read: processes that may only read.
        write: processes that may only write.
        readwrite: processes that may do both.
    Raises:
        UsageError: the sets overlap, or a process id is negative.
    """

    __slots__ = ("highest", "read", "readers", "readwrite", "write", "writers")

    def __init__(self, read: Iterable[int] = (), write: Iterable[int] = (), readwrite: Iterable[int] = ()) -> None:
        self.read = frozenset(read)
        self.write = frozenset(write)
        self.readwrite = frozenset(readwrite)
        # A union would copy its one operand, and on a graph every memory has permissions of its own.
        self.readers = self.read | self.readwrite if self.read else self.readwrite
        self.writers = self.write | self.readwrite if self.write else self.readwrite
        named = self.readers | self.write if self.write else self.readers
        if len(named) != len(self.read) + len(self.write) + len(self.readwrite):
            raise UsageError(f"the sets of a permission must be disjoint, not {self!r}")
        self.highest = max(named, default=-1)
        if min(named, default=0) < 0:
            raise UsageError(f"processes count from 0, but {self!r} has a negative process id")

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Permission):
            return NotImplemented
        return (self.read, self.write, self.readwrite) == (other.read, other.write, other.readwrite)

    def __hash__(self) -> int:
        return hash((self.read, self.write, self.readwrite))

    def __repr__(self) -> str:
        sets = (f"{name}={sorted(getattr(self, name))}" for name in ("read", "write", "readwrite"))
        return f"Permission({', '.join(sets)})"


@lru_cache(maxsize=4096)
def exclusive_writer(process: int, n: int) -> Permission:
    """Return a single-writer multi-reader permission: ``process`` may read and write, all others may only read."""
    return Permission(read=(q for q in range(n) if q != process), readwrite=(process,))


@lru_cache(maxsize=256)
def everyone(n: int) -> Permission:
    """Return the permission of the disk model: all ``n`` processes may read and write."""
    return Permission(readwrite=range(n))


LegalChange = Callable[[int, str, Permission, Permission], bool]
"""A policy ``legal_change(process, region, old, new)``. It returns True if ``process`` may replace ``old`` by ``new``.
"""


Policy = TypeVar("Policy", bound=Callable[..., bool])


def one_writer(policy: Policy) -> Policy:
    """Mark a legal-change policy as one that never turns a region with at most one writer into one with several.

    Transports then do not have to handle concurrent writes to a register of that region overtaking each other.
    """
    policy.one_writer = True  # type: ignore[attr-defined]
    return policy


@one_writer
def static(process: int, region: str, old: Permission, new: Permission) -> bool:
    """Reject every permission change. This is the legal-change policy of *static permissions*."""
    return False


@one_writer
def exclusive_write_to_caller(process: int, region: str, old: Permission, new: Permission) -> bool:
    """Allow any process to make itself the only writer, and no other change (Protected Memory Paxos's policy)."""
    return new == exclusive_writer(process, len(old.readers | old.write))
