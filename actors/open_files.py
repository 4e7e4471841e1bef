"""The limit on an actor's open files. Its links and its connections over verbs keep some open."""

from __future__ import annotations

import os
import resource

from rayrdma.model.errors import EnvironmentProblem

SPARE_FILES = 64
"""For the connections that Ray opens later, and for imports."""


def reserve_files(count: int) -> None:
    """Let this process open ``count`` more files. Raise EnvironmentProblem if its hard limit forbids that."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    needed = len(os.listdir("/proc/self/fd")) + count + SPARE_FILES
    if needed > limit:
        raise EnvironmentProblem(
            f"an actor of this run needs {needed:,} open files, but the limit on {os.uname().nodename} is {limit:,}; "
            f"start Ray after `ulimit -n {2 * needed}`, or run fewer processes"
        )
