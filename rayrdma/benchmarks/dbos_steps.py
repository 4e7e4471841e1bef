"""The DBOS contender: a workflow that runs in this process, and records each step in SQLite."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from dbos import DBOS

from rayrdma.actors.laboratory.step_benchmark import Workflow


def increment(value: int) -> int:
    """Perform one step."""
    return value + 1


@contextlib.contextmanager
def dbos_workflow(folder: Path) -> Iterator[Workflow]:
    """Launch DBOS with a database in ``folder``, and yield its workflow. Shut DBOS down on exit."""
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
    try:
        DBOS.launch()
        yield workflow
    finally:
        DBOS.destroy(destroy_registry=True)
