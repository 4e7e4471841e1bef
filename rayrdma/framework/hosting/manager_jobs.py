"""Runs a manager's background jobs until its actor stops, and tells their failures from the actor's end."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator

from rayrdma.framework.common import background_failures
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.node.errors import (
    ActorStopped,
    DirectoryGone,
)
from rayrdma.system.process.omega import is_process_dead
from rayrdma.system.ray_support.nodes import (
    raylet,
)


class ManagerJobs:
    """The background jobs of one manager.

    Args:
        actor_id: returns the id under which failures are reported. A restore changes it.
        is_removed: returns whether the actor's shared-memory directory on this node has been removed.
    Attributes:
        stopped: whether the shutdown has begun. No job runs again once this is set.
        creation_lock: held while the actor's Ray actors are being created or stopped.
    """

    def __init__(self, actor_id: Callable[[], str], is_removed: Callable[[], bool]) -> None:
        self._actor_id = actor_id
        self._is_removed = is_removed
        self.stopped = False
        self.creation_lock = threading.Lock()

    def start(self, name: str, step: Callable[[], float | None], interval_s: float, delay_s: float = 0) -> None:
        """Run a `Job` after a delay, and repeat it until the actor stops."""

        def run() -> float | None:
            with self._unless_ended():
                return NEVER if self.stopped else step()
            return None

        Job(self._actor_id(), name, run, interval_s).run_in(delay_s)

    @contextlib.contextmanager
    def attempt(self, job: str) -> Iterator[None]:
        """Run one attempt of a background job, and report its error unless the actor or Ray on this node has ended."""
        with background_failures.attempt(self._actor_id(), job), self._unless_ended():
            yield

    @contextlib.contextmanager
    def _unless_ended(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            # A removed shared-memory directory is no failure of this job: the manager's monitoring handles it.
            is_removed = isinstance(error, FileNotFoundError | DirectoryGone) and self._is_removed()
            if not (self.stopped or is_removed or is_orphaned()):
                raise

    @contextlib.contextmanager
    def creating(self) -> Iterator[None]:
        """Allow creating Ray actors, or raise ActorStopped once the shutdown has begun, which would miss them."""
        with self.creation_lock:
            if self.stopped:
                raise ActorStopped
            yield


def is_orphaned() -> bool:
    """Return whether Ray has ended on this node. A manager that outlives it must not interfere with its successor."""
    return is_process_dead(raylet())
