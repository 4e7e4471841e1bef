"""A cap on the share of a leader's time that some optional work may take.

The work is counted, and never timed, so that a slow or busy node checks the same calls as any other.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager

from rayrdma.replication.serde.digest import WorkMeter

OVERHEAD_NS = 50_000
"""The assumed cost of deciding on a digest and logging it."""


class WorkBudget:
    """Allows work for at most one part in ``divisor`` of the log time, and lets up to ``burst_ns`` of it accumulate.

    Attributes:
        available_ns: the log time from which more work is allowed.
    """

    def __init__(self, meter: WorkMeter, divisor: int, burst_ns: int) -> None:
        self._meter = meter
        self._divisor = divisor
        self._burst_ns = burst_ns
        self.available_ns = -math.inf

    @contextmanager
    def spending(self, time_ns: int) -> Iterator[None]:
        """Charge the digests of the ``with`` block, which begins at the log time ``time_ns``."""
        before_ns = self._meter.total_ns
        try:
            yield
        finally:
            self.charge(time_ns, OVERHEAD_NS + self._meter.total_ns - before_ns)

    def charge(self, time_ns: int, work_ns: int) -> None:
        """Charge work at the log time ``time_ns``."""
        unused_since = max(self.available_ns, time_ns - self._burst_ns * self._divisor)
        self.available_ns = unused_since + work_ns * self._divisor
