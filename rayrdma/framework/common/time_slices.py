"""Divides background work into short slices, so that a caller or a leader on the same core need not wait for all of it.

Those two yield their core while they spin. The kernel would then let a follower keep it for milliseconds.
"""

from __future__ import annotations

from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.packets import yield_cpu

SLICE_S = 0.0002
"""About the duration of two calls. Shorter slices delay more calls, and so raise the median."""


class TimeSlices:
    """The slices of one job. It is not thread-safe."""

    def __init__(self) -> None:
        self._ends_at = 0.0

    def begin(self) -> None:
        """Start the job's first slice."""
        self._ends_at = monotonic() + SLICE_S

    def yield_if_due(self) -> None:
        """Offer the core to other threads if the slice is over."""
        yielded_at = monotonic()
        if yielded_at >= self._ends_at:
            yield_cpu()
            now = monotonic()
            # On a busy host the core comes back late. An equally long slice then keeps the job from starving.
            self._ends_at = now + max(SLICE_S, now - yielded_at)
