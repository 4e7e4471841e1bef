"""The record of the constructor that a thread is running, in the creator's process and outside the log."""

from __future__ import annotations

from contextvars import ContextVar

CONSTRUCTION: ContextVar[dict[str, int]] = ContextVar("the generators that the running constructor has seeded")
"""For each library that the constructor has seeded, a digest of its generator before that. Unset elsewhere."""
