"""Everything that runs on Ray: the replicated-actor framework, the laboratory's actors, and what both share."""

import sys

from rayrdma.model.errors import EnvironmentProblem

if sys.platform != "linux":
    raise EnvironmentProblem(
        f"rayrdma's actors need Linux, not {sys.platform}; use a Linux container or virtual machine, or WSL 2"
    )
