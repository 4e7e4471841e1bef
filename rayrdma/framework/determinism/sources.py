"""The random streams of one call, and how they derive from the command's moment.

Stored commands are replayed with these streams, so the derivation is a stored format and must never change.
"""

from __future__ import annotations

from contextvars import Context
from hashlib import blake2b, shake_256
from random import SystemRandom
from typing import Any

from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.state_machine.context import MethodContext
from rayrdma.framework.determinism.callers import PER_PROCESS_WORK, CallerRule
from rayrdma.framework.earlier import rules

KEY_BYTES = 32
RANDOM_CALLERS = CallerRule((*PER_PROCESS_WORK, "tempfile"))


class Sources:
    """What one top-level call has drawn and chosen so far. Nested calls in a pool share it.

    Attributes:
        generators: the call's replacement for each library's global generator, by the library's name.
        read_at_ns: the real monotonic time at which the call last read its clock; None if it has not.
        has_swapped_torch: whether PyTorch's default generator holds the state of a method of this call.
        own_outputs: the streams, log handlers and warning recorders that the method has set up itself.
    """

    def __init__(self, moment: Moment) -> None:
        self.moment = moment
        self._key = moment.key
        self._draws = 0
        self.generators: dict[str, Any] = {}
        self.read_at_ns: int | None = None
        self.has_swapped_torch = False
        self.own_outputs: list[object] = []

    def derive(self, purpose: str) -> bytes:
        """Return 64 secret bytes that depend only on the moment and the purpose. A read gets a random key."""
        self._key = self._key or Context().run(SystemRandom().randbytes, KEY_BYTES)  # outside the method
        return blake2b(f"{self.moment.seed}/{purpose}".encode(), key=self._key, person=b"rayrdma sources").digest()

    def seed(self, library: str) -> int:
        """Return the 512-bit seed for a library's generator."""
        return int.from_bytes(self.derive(library), "big")

    def entropy(self, size: int) -> bytes:
        """Return the next bytes for ``os.urandom``. They cannot be predicted from any other output."""
        self._draws += 1
        return shake_256(self.derive(f"entropy/{self._draws}")).digest(size)


def sources_of(context: MethodContext) -> Sources:
    """Return the sources of the running call, creating them on first use."""
    sources: Sources | None = context.execution.sources
    if sources is None or (sources.moment is not context.moment and sources.moment != context.moment):
        sources = context.execution.sources = Sources(context.moment)
    return sources


def has_logged_sources(context: MethodContext) -> bool:
    """Return whether a call is a command whose time and random numbers come from the log."""
    return context.moment is not READ_MOMENT and has_own_sources(context)


def has_own_sources(context: MethodContext) -> bool:
    """Return whether a call has its own clock and generators."""
    return rules.LOGGED_SOURCES.holds_for(context.moment.format)
