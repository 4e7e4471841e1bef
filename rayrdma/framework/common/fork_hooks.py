"""Resets the state that a forked child must not share with its parent: sessions, sockets, locks and threads.

For example, if the child kept the parent's session, both would use the same sequence number for different calls, and
one of them would receive the other's response.

The hooks run in the child right after the fork, while it has only one thread.
"""

from __future__ import annotations

import os
from typing import Protocol
from weakref import WeakSet

import ray

from rayrdma.framework.core.serde import collector
from rayrdma.model.errors import UsageError
from rayrdma.process_state import per_process

FORK_REMEDY = "start the process with the 'spawn' method, or gunicorn without --preload"


class Forkable(Protocol):
    """A Python object that holds per-process state."""

    def forked(self) -> None:
        """Reset or close per-process state in a forked child.

        The parent's other threads do not exist in the child, and any locks that they held stay locked.
        """


class ForkHooks:
    """The registry of Python objects to notify in the child after a fork.

    Attributes:
        parent_had_ray: whether this process was forked from one that was connected to Ray. Ray does not work in such a
            child, and calls to it would hang.
    """

    def __init__(self) -> None:
        self._registered: WeakSet[Forkable] = WeakSet()
        self.parent_had_ray = False
        os.register_at_fork(after_in_child=self._after_fork_in_child)

    def register(self, forkable: Forkable) -> None:
        """Call ``forkable.forked()`` in the child after every fork. The registry holds only a weak reference."""
        self._registered.add(forkable)

    def has_ray(self) -> bool:
        """Return whether this process is connected to Ray, and can use that connection."""
        return ray.is_initialized() and not self.parent_had_ray

    def require_ray(self) -> None:
        """Check that Ray is usable in this process. Call this before a Ray call, which would otherwise hang forever.

        Raises:
            UsageError: this process was forked from one that was connected to Ray.
        """
        if self.parent_had_ray:
            raise UsageError(
                "Ray does not work in a forked process, which can only make direct calls (without .remote) to an actor "
                f"that has not moved or restarted; {FORK_REMEDY}"
            )

    def _after_fork_in_child(self) -> None:
        collector.resume_in_child()
        self.parent_had_ray = ray.is_initialized()
        for forkable in list(self._registered):
            forkable.forked()


forks = per_process(ForkHooks)
