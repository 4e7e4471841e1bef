"""The manager's repair jobs do not mistake the end of their actor or node for a failure."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from rayrdma.framework.common import background_failures
from rayrdma.framework.hosting import manager_actor, manager_jobs
from rayrdma.framework.hosting.manager_actor import ActorManager


def manager_of(actor_id: str, removed: bool = False) -> Any:
    manager: Any = object.__new__(ActorManager)
    manager._spec = SimpleNamespace(origin=actor_id, machines=("a", "b", "c"))
    manager._jobs = manager_jobs.ManagerJobs(lambda: actor_id, lambda: removed)
    manager._log_directory = SimpleNamespace(removed=removed)
    return manager


@pytest.mark.parametrize(
    ("orphaned", "removed", "error", "reported"),
    [
        (True, False, FileNotFoundError("present"), False),
        (False, True, FileNotFoundError("present"), False),
        (False, False, FileNotFoundError("present"), True),
        (False, True, ValueError("a bug"), True),
    ],
    ids=["node ended", "directory removed", "file missing", "other error"],
)
def test_a_health_check_reports_only_unexpected_errors(
    monkeypatch: pytest.MonkeyPatch, orphaned: bool, removed: bool, error: Exception, reported: bool
) -> None:
    monkeypatch.setattr(manager_jobs, "is_orphaned", lambda: orphaned)
    with manager_of("checked", removed)._jobs.attempt("health check"):
        raise error
    failures = background_failures.failures("checked")
    background_failures.forget("checked")
    assert bool(failures) == reported


def test_a_stop_during_a_placement_check_is_not_taken_for_lost_memories(monkeypatch: pytest.MonkeyPatch) -> None:
    """Handling that loss would recreate the memories' Ray actors, and exit before the storage is deleted."""
    monkeypatch.setattr(manager_actor, "is_orphaned", lambda: False)
    manager, steps = manager_of("stopped"), []
    manager._spec.memories, manager._spec.storage = 3, "a storage"
    manager._log_directory.mark_majority_lost = lambda: steps.append("mark")
    manager._release_lost_actor = lambda: steps.append("release")
    manager._repair_placement(
        SimpleNamespace(
            find_emptied=lambda: setattr(manager._jobs, "stopped", True),
            live_memory_count=lambda: 0,
            mark_majority_lost=lambda: steps.append("lose"),
        )
    )
    assert steps == []
