"""A cap on the share of a leader's time that some optional work may take."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager


class TimeBudget:
    """Allows work for at most one part in ``divisor`` of the log time, and lets up to ``burst_ns`` of it accumulate.

    Attributes:
        available_ns: the log time from which more work is allowed.
    """

    def __init__(self, clock: Callable[[], int], divisor: int, burst_ns: int = 0) -> None:
        self._clock, self._divisor, self._burst_ns = clock, divisor, burst_ns
        self.available_ns = -math.inf

    @contextmanager
    def spending(self, time_ns: int) -> Iterator[None]:
        """Charge the duration of the ``with`` block, which begins at the log time ``time_ns``."""
        began = self._clock()
        try:
            yield
        finally:
            self.charge(time_ns, self._clock() - began)

    def charge(self, time_ns: int, duration_ns: int) -> None:
        """Charge work that began at the log time ``time_ns``."""
        unused_since = max(self.available_ns, time_ns - self._burst_ns * self._divisor)
        self.available_ns = unused_since + duration_ns * self._divisor
