"""Keeps a replica from opening a data file that an upgrade has replaced, on a node that has only the older copy.

The replica itself must keep running: it may hold the last copy of the state, and may never read that file.
"""

from __future__ import annotations

import sys
from os import PathLike
from pathlib import Path
from typing import Any

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.process_state import per_process

OUTDATED_PATHS: set[str] = per_process(set)
"""The real paths of such files, for the version of the class that this process is running."""


def check_not_outdated(path: Any) -> None:
    """Raise EnvironmentProblem if a file is in `OUTDATED_PATHS`. The audit hook calls this for each ``open``."""
    if not isinstance(path, str | PathLike) or str(Path(path).resolve()) not in OUTDATED_PATHS:
        return
    if sys._getframe(2).f_code.co_name != "file_checksum":  # that is how rayrdma finds out which copy this is
        raise EnvironmentProblem(
            f"this node's {Path(path).name!r} predates an upgrade; restart the actor from the new release"
        )
