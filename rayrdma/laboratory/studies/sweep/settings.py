"""What all points of a sweep share, unless an axis of ``--vary`` changes it."""

from __future__ import annotations

import math
from dataclasses import dataclass
from numbers import Real
from typing import Any

from rayrdma.laboratory.inputs.event_limit import check_event_limit
from rayrdma.laboratory.inputs.scenario import SCHEDULES, TRANSPORTS, check_choice
from rayrdma.laboratory.links import Links, parse_links
from rayrdma.laboratory.units import parse_time
from rayrdma.model.errors import UsageError, require_integer

from .faults import Faults

SIMULATED, LIVE, ARRAY = ENGINES = "sim", "ray", "array"
DEFAULT_TIMEOUTS_S = {SIMULATED: 600.0, ARRAY: 600.0, LIVE: 60.0}
"""A live point that neither decides nor comes to rest takes the whole limit. A simulated one has a limit of events."""


@dataclass(frozen=True)
class Settings:
    """Each field, or each of the faults, is an argument of `Sweep` and a column of the results."""

    engine: str
    faults: Faults
    schedule: str
    memories: int | None
    transport: str
    timeout: float
    max_events: int | None
    machines: int | None
    duration: float | None
    links: Links | None

    def __post_init__(self) -> None:
        check_choice("schedule", self.schedule, SCHEDULES)
        check_choice("transport", self.transport, TRANSPORTS)
        if self.memories is not None:
            require_integer(self.memories, "the number of memories", 0)
        if self.machines is not None:
            require_integer(self.machines, "the number of nodes", 1)
        if not isinstance(self.timeout, Real) or not 0 < self.timeout < math.inf:
            raise UsageError(f"a timeout of {self.timeout!r} is invalid; use a finite number of seconds above 0")
        if self.max_events is not None:
            check_event_limit(self.max_events, keeps_trace=self.engine == LIVE or self.duration is None)
        # A row records these, and must not claim a setting that had no effect.
        if self.schedule != "constant" and self.engine != SIMULATED:
            raise UsageError("only the simulator has schedules; omit --schedule, or use --engine sim")
        if self.max_events is not None and self.engine == ARRAY:
            raise UsageError("the array engine has no events; omit --max-events")
        if self.transport != "auto" and self.engine != LIVE:
            raise UsageError("only live points have a transport; omit --transport, or use --engine ray")
        if self.engine == ARRAY and (self.faults.others or self.machines or self.duration or self.links):
            raise UsageError(
                "the array engine has only crashes before the start, and no links, duration or nodes; use --engine sim"
            )

    def cells(self) -> dict[str, Any]:
        """Return the settings as the fields of a row."""
        cells = vars(self) | vars(self.faults) | {"links": "" if self.links is None else str(self.links)}
        del cells["faults"]
        return cells


def read_duration(value: object) -> float:
    """Return a duration in milliseconds.

    Raises:
        UsageError: it is no positive time.
    """
    if not 0 < (duration := float(parse_time(value, "duration"))) < math.inf:
        raise UsageError(f"a duration of {value} is invalid; use more than 0, as in --duration 2s")
    return float(f"{duration:.15g}")  # a spreadsheet keeps no more digits


def read_links(value: object) -> Links:
    """Return links that are given as an object, or as the text of ``--links``."""
    if not isinstance(value, Links | str):
        raise UsageError(f"{value!r} does not describe links; pass rayrdma.Links(latency=2, loss=0.01)")
    return parse_links(value) if isinstance(value, str) else value
