"""Finds the links of a live round that have stopped carrying messages or operations."""

from __future__ import annotations

from collections.abc import Mapping

from rayrdma.actors.rest import Wave

STALL_S = 5.0
"""A link that has delivered nothing for so long, while both of its actors ran, has stalled."""


class StallDetector:
    """The links of one round on which something is waiting."""

    def __init__(self) -> None:
        self._waiting: dict[tuple[str, str, int], float] = {}  # the seconds, by both ends and the link's position
        self._empty_polls: Mapping[int, int] = {}

    def examine(self, wave: Wave, seconds: float) -> None:
        """Take the next wave, which came ``seconds`` after the previous one."""
        statuses = wave.statuses
        # A receiver that has not looked at its links is slow, which says nothing about them.
        looked = {host for host, status in statuses.items() if status.empty_polls != self._empty_polls.get(host)}
        self._empty_polls = {host: status.empty_polls for host, status in statuses.items()}
        links = {
            (f"p{sender}", f"p{receiver}", statuses[receiver].received.get(sender, 0)): receiver
            for sender, receiver in wave.frames_in_flight()
        }
        for host, status in statuses.items():
            for memory, batch in status.unanswered.items():
                if memory not in wave.dead_memories:
                    links[f"p{host}", f"m{memory}", batch] = host
        self._waiting = {
            link: self._waiting.get(link, 0.0) + seconds * (host in looked) for link, host in links.items()
        }

    def losses(self) -> list[str]:
        """Return a line for each link that is stalled now."""
        return [
            f"the link from the actor of {one} to that of {other} has stalled"
            for (one, other, _), seconds in self._waiting.items()
            if seconds >= STALL_S
        ]
