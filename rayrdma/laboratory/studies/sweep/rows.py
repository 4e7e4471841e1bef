"""A row of ``results.csv``, and the verdicts that only a sweep has."""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from rayrdma.laboratory.faults.plan import CrashSet
from rayrdma.laboratory.results.result import DECIDED, DONE, UNKNOWN, VIOLATED

INVALID = "invalid"
"""The point cannot exist, such as a graph of odd degree and odd size."""
ERROR = "error"
"""The protocol raised an exception, broke a rule or a limit of the model, or did not yield."""
TIMEOUT = "timeout"
"""The point was still running at the time limit."""
LOST = "lost"
"""A worker, an actor or a node failed. This says nothing about the point, so the next start runs it again."""
NO_GRAPH = "no graph"
"""The topology of a protocol that needs none. pandas would drop an empty cell's row from its groups."""
SUCCESSES = DECIDED, DONE
PROBLEMS = VIOLATED, LOST, ERROR, TIMEOUT, UNKNOWN, INVALID
"""The verdicts that need the user's attention, the most urgent first. A blocked run is an ordinary measurement."""


class Point(NamedTuple):
    """The coordinates of one run."""

    protocol: str
    topology: str
    processes: int
    fraction: float
    seed: int

    def __str__(self) -> str:
        system = describe_series(self.protocol, self.topology)
        return f"{system} with n = {self.processes}, fraction {self.fraction} and seed {self.seed}"


def describe_series(protocol: str, topology: str) -> str:
    """Name a protocol together with its topology."""
    return protocol if topology == NO_GRAPH else f"{protocol} on {topology}"


class Row(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One run. The order of the fields is that of the columns, which ``docs/laboratory/sweeps.md`` describes.

    A simulated row holds no wall-clock time, so that the same sweep always gives the same file.
    """

    protocol: str
    topology: str
    processes: int
    fraction: float
    seed: int
    engine: str
    verdict: str
    reason: str = ""
    crashed: int | None = None
    tolerated: int | None = None
    delays: int | None = None
    seconds: float | None = None
    rounds: int | None = None
    messages: int | None = None
    message_bytes: int | None = None
    memory_operations: int | None = None
    signatures: int | None = None
    connections: int | None = None
    max_messages: int | None = None
    max_message_bytes: int | None = None
    max_memory_operations: int | None = None
    max_signatures: int | None = None
    max_connections: int | None = None
    first_messages: int | None = None
    first_message_bytes: int | None = None
    first_memory_operations: int | None = None
    first_signatures: int | None = None
    first_connections: int | None = None
    first_max_messages: int | None = None
    first_max_message_bytes: int | None = None
    first_max_memory_operations: int | None = None
    first_max_signatures: int | None = None
    first_max_connections: int | None = None
    crash: str
    schedule: str
    memories: int | None = None
    transport: str
    timeout: float
    max_events: int | None = None
    replay: str = ""
    command: str = ""
    version: str
    digest: str

    @property
    def point(self) -> Point:
        """The coordinates of the run."""
        return Point(self.protocol, self.topology, self.processes, self.fraction, self.seed)

    @property
    def lacks_its_crashes(self) -> bool:
        """Whether the run's fraction asks for crashes, and is too small for even one."""
        return self.crashed is not None and CrashSet(self.crash, self.fraction).is_unmet_by(self.crashed)
