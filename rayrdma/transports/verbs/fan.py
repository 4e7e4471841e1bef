"""A write to all of a process's memories at once. In the common case, a decision takes exactly one such write."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayrdma.model.errors import ValueTooLarge
from rayrdma.model.outcomes import ACK, Outcome
from rayrdma.transports.connection import PENDING, Pending

from .connection import VerbsConnection

_MAX_POLLS = 64
"""The number of polls (tens of microseconds in all) after which `VerbsFan.write` leaves slow memories pending."""


class VerbsFan:
    """One process's writer for the same region of several memories. It posts to all of them, then polls briefly."""

    def __init__(self, connections: Sequence[VerbsConnection], region: str) -> None:
        self._connections = connections
        self._writes = [connection.operations(region).write for connection in connections]
        self.region = connections[0].side(region).region
        self._limit = self.region.register_bytes
        self._answers: list[Any] = []
        self._parts: dict[Sequence[int], VerbsFan] = {}

    def start(self, instance: int) -> None:
        """Do nothing: the connections track the instance themselves."""

    def to(self, memories: Sequence[int]) -> VerbsFan:
        """Return a fan that writes only to the given memories, in the given order. The result is cached."""
        part = self._parts.get(memories)
        if part is None:
            part = self._parts[memories] = VerbsFan(
                [self._connections[memory] for memory in memories], self.region.name
            )
        return part

    def write(self, register: int, payload: bytes) -> int:
        """Write the same payload to one register of every memory.

        Returns:
            The number of memories that have not acknowledged, so 0 if all have. `answers` gives the details.

        Raises:
            ValueTooLarge: the payload is longer than the region's ``register_bytes``.
        """
        if len(payload) > self._limit:
            raise ValueTooLarge(self.region.name, len(payload), self._limit)
        self._answers = answers = [write(register, payload) for write in self._writes]
        polls = _MAX_POLLS
        for memory, connection in enumerate(self._connections):
            answer = answers[memory]
            while answer is PENDING and polls:
                answer = connection.poll()
                polls -= 1
            answers[memory] = answer
        return len(answers) - answers.count(ACK)

    def answers(self, outcomes: int) -> list[Outcome | Pending]:
        """Return each memory's response to the last `write`."""
        return self._answers
