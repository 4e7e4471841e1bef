"""A row of ``results.csv``, and the verdicts that only a sweep has."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

import msgspec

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
    """The coordinates of one run. ``vary`` has its value on each axis of ``--vary``, as `join_values` writes them."""

    protocol: str
    topology: str
    processes: int
    fraction: float
    seed: int
    vary: str = ""

    def __str__(self) -> str:
        system = describe_series(self.protocol, self.topology)
        values = "".join(f"{name} = {value}, " for name, value in split_values(self.vary).items())
        return f"{system} with n = {self.processes}, {values}fraction {self.fraction} and seed {self.seed}"


def join_values(values: Mapping[str, str]) -> str:
    """Return a point's values by axis as one text, such as ``k=2 loss=0.01``, whatever the order of the axes."""
    return shlex.join(f"{name}={value}" for name, value in sorted(values.items()))


@lru_cache(maxsize=4096)
def split_values(vary: str) -> Mapping[str, str]:
    """Return the values by axis that `join_values` was given. Raise ValueError for other text."""
    return dict(word.split("=", 1) for word in shlex.split(vary))


def describe_series(protocol: str, topology: str) -> str:
    """Name a protocol together with its topology."""
    return protocol if topology == NO_GRAPH else f"{protocol} on {topology}"


class Row(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One run. The order of the fields is that of the columns, which ``docs/laboratory/sweeps.md`` describes.

    A simulated row holds no wall-clock time, so that the same sweep always gives the same file.

    Attributes:
        numbers: the metrics and the summaries of the samples, each with its column, in the order of those names.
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
    vary: str = ""
    links: str = ""
    duration: float | None = None
    pause: str = ""
    partition: str = ""
    byzantine: str = ""
    machines: int | None = None
    never_struck: str = ""
    samples: str = ""
    numbers: tuple[tuple[str, float | None], ...] = ()

    @property
    def point(self) -> Point:
        """The coordinates of the run."""
        return Point(self.protocol, self.topology, self.processes, self.fraction, self.seed, self.vary)

    @property
    def lacks_its_crashes(self) -> bool:
        """Whether the run's fraction asks for crashes, and is too small for even one."""
        return self.crashed == 0 and self.fraction > 0
