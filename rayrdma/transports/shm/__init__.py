"""The shm transport: each memory is a shared-memory segment, which the processes of one host access directly.

Read the theory of operation at the top of `kernels.c` first.
"""

from importlib.util import find_spec

from rayrdma.model.errors import EnvironmentProblem

if find_spec(f"{__name__}.compiled") is None:
    raise EnvironmentProblem("rayrdma's C extension is not built; run make setup, or pip install .")

from .arena import Arena
from .connection import ShmConnection
from .endpoint import Endpoint, ShmFan
from .segment import BadSegment, NoRoom, Segment
from .words import MAX_BATCH

__all__ = ["MAX_BATCH", "Arena", "BadSegment", "Endpoint", "NoRoom", "Segment", "ShmConnection", "ShmFan"]
