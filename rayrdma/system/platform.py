"""The refusal of other operating systems, on which only the simulator runs."""

import sys

from rayrdma.model.errors import EnvironmentProblem


def require_linux() -> None:
    """Raise `EnvironmentProblem` unless this is Linux. A package calls this before it imports what others lack."""
    if sys.platform != "linux":
        raise EnvironmentProblem(
            f"rayrdma's actors need Linux, not {sys.platform}; use a Linux container or virtual machine, or WSL 2"
        )
