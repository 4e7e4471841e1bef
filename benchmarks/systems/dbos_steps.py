"""The DBOS contender: a workflow that runs in this process, and records each step in SQLite."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from dbos import DBOS

from benchmarks.systems.step_actors import Workflow


def increment(value: int) -> int:
    """Perform one step."""
    return value + 1


@contextlib.contextmanager
def dbos_workflow(folder: Path, at_once: int) -> Iterator[tuple[Workflow, Workflow]]:
    """Launch DBOS with a database in ``folder``, and yield one workflow and ``at_once`` of them, until exit."""
    DBOS(
        config={
            "name": "compare",
            "system_database_url": f"sqlite:///{folder / 'dbos.sqlite'}",
            "log_level": "ERROR",
        }
    )
    step = DBOS.step()(increment)

    def run(count: int) -> int:
        value = 0
        for _ in range(count):
            value = step(value)
        return value

    workflow = DBOS.workflow()(run)

    def concurrent(count: int) -> int:
        handles = [DBOS.start_workflow(workflow, count // at_once) for _ in range(at_once)]
        return sum(handle.get_result() for handle in handles)

    try:
        DBOS.launch()
        yield workflow, concurrent
    finally:
        DBOS.destroy(destroy_registry=True)
