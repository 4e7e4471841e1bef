"""What a forked process must not share with its parent: sessions, sockets, locks and threads.

With the parent's session, a call of the child would have the number of one of the parent's, and one would get the
other's answer.
"""

from __future__ import annotations

import os
from typing import Protocol
from weakref import WeakSet

import ray

from rayrdma.model.errors import UsageError


class Forkable(Protocol):
    """What belongs to one process."""

    def forked(self) -> None:
        """Begin anew, or end, in the child. The parent's threads are not there, and their locks stay locked."""


class Forks:
    """Tells what belongs to a process that this is a fork of it.

    Attributes:
        ray_stayed: whether Ray is at work in the parent. It does not work in the child, whose calls would hang.
    """

    def __init__(self) -> None:
        self._told: WeakSet[Forkable] = WeakSet()
        self.ray_stayed = False
        os.register_at_fork(after_in_child=self._tell)

    def tell(self, forkable: Forkable) -> None:
        """Tell this, too, for as long as it lives."""
        self._told.add(forkable)

    def expect_ray(self) -> None:
        """See that Ray works in this process. Where it does not, whoever asks it for something waits for ever.

        Raises:
            UsageError: it was forked from one that has Ray.
        """
        if self.ray_stayed:
            raise UsageError(
                "Ray does not work in a forked process; call the method without .remote, or start it by spawn"
            )

    def _tell(self) -> None:
        self.ray_stayed = ray.is_initialized()
        for forkable in list(self._told):
            forkable.forked()


forks = Forks()
