"""A cap on the share of a leader's time that optional digests may take.

The work is counted, and never timed, so that a slow or busy node checks the same calls as any other.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager

from rayrdma.framework.core.serde.digest import WorkMeter

TIME_DIVISOR = 200
"""The work takes at most one part in this many of the log time."""
BURST_NS = 200_000_000
"""How much unused time can accumulate."""
OVERHEAD_NS = 250_000
"""The assumed cost of any piece of work besides its digests, which includes logging it and repeating it elsewhere."""


class WorkBudget:
    """Allows work until it is in debt. The cost is known only afterwards, so dearer work comes less often.

    Attributes:
        available_ns: the log time from which more work is allowed.
        spare_ns: the log time from which the budget is half full. Work that is not due may only use the upper half.
    """

    def __init__(self, meter: WorkMeter) -> None:
        self._meter = meter
        self.refill()

    def refill(self) -> None:
        """Forget all work so far."""
        self.available_ns = self.spare_ns = -math.inf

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
        unused_since = max(self.available_ns, time_ns - BURST_NS * TIME_DIVISOR)
        self.available_ns = unused_since + work_ns * TIME_DIVISOR
        self.spare_ns = self.available_ns + BURST_NS * TIME_DIVISOR // 2
