"""Quorum sizes. Any two majorities of the same set have a member in common."""

from __future__ import annotations


def majority(count: int) -> int:
    """Return the size of the smallest majority of ``count`` members, ``floor(count / 2) + 1``."""
    return count // 2 + 1
