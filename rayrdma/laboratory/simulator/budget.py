"""The memory budget of a simulated run, in measured bytes.

A count of events says little about memory, because a value may have one byte or millions, and a protocol has state of
its own. A run therefore measures how much its Python process has grown, and compares that with what is still free.
"""

from __future__ import annotations

import gc
import math
import resource
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

from rayrdma.laboratory.inputs.event_limit import RUN_SHARE
from rayrdma.system.capacity import (
    NotEnoughMemory,
    bytes_available,
    bytes_below_ulimit,
    format_byte_count,
    private_bytes,
)

MEASURE_INTERVAL_S = 0.02
"""The time between two measurements. Nothing allocates more than about 50 MB in that time."""
LIMIT_INTERVAL_S = 0.25
"""The time between two readings of the free memory, which take a dozen files, while a run is far from its limit."""
NEGLIGIBLE_BYTES = 16 * 2**20
"""A run that has grown by less is never stopped, because that would free nothing."""
BATCH_BYTES = 640 * 2**20
"""What a batch of events can take without warning, if each of them broadcasts to 100,000 processes."""
SAMPLE_BYTES, MIN_SAMPLED_PARTIES = 2**30, 16
"""The cost of the first processes predicts that of the others once there are this many, and they have taken this much
or a quarter of the budget. A smaller sample could consist of a few servers that cost more than their clients."""
GROWTH_AFTER_START, MIN_BYTES_PER_PROCESS = 4, 48_000
"""For the size that a refusal advises: how many times its start a whole run takes, and what it takes besides."""
MIN_BYTES_PER_PAIR = 16_000
"""If all processes are joined, what a run takes besides for the operations, messages and tasks of each pair."""
MIN_YOUNG_OBJECTS, YOUNG_OBJECTS_PER_PROCESS = 100_000, 150
"""The number of new objects at which the garbage collector runs. Python's default is at most 2,000."""


class MemoryBudget:
    """The memory that one run may take: `RUN_SHARE` of what it has taken and what is free.

    The rest is left for the checks and the result. The free memory is measured again and again, so runs that share a
    node do not each count on the same bytes.

    Attributes:
        used, limit: the bytes that the run had taken and could take, at the last measurement.
        is_at_risk: whether a batch of events could exhaust the memory, because little is free or the run grows fast.
    """

    def __init__(self) -> None:
        self._resident_at_start = _resident_bytes()
        self._measure_at = self._limit_at = monotonic() + MEASURE_INTERVAL_S
        self.used, self.limit = 0, sys.maxsize
        self.is_at_risk = False

    def is_spent(self) -> bool:
        """Return whether the run has outgrown the budget. This is cheap enough to ask every few events."""
        if monotonic() >= self._measure_at:
            self._measure()
        return self.used > self.limit

    def describe(self) -> str:
        """Return why a run whose budget is spent cannot continue."""
        return (
            f"the run had taken {format_byte_count(self.used)}, which is {RUN_SHARE:.0%} of the available memory; "
            "use fewer processes, or a node with more memory"
        )

    def metered(self, parties: range) -> Iterator[int]:
        """Yield the ids of the processes or memories for a loop that creates or starts them.

        Raises:
            NotEnoughMemory: at the rate so far, the loop would outgrow the budget.
        """
        measured: deque[tuple[int, int]] = deque()  # how many were done, and the bytes that were used by then
        before = 0
        for done in parties:
            if is_measured := monotonic() >= self._measure_at:
                self._measure()
            if not done:  # this includes what the run has taken since the last loop
                before = self.used
            if is_measured or not done:
                measured.append((done, self.used))
                needed = _extrapolate(measured, len(parties))
                is_sampled = done >= MIN_SAMPLED_PARTIES and self.used - before > min(SAMPLE_BYTES, self.limit // 4)
                if self.used > self.limit or (is_sampled and needed > self.limit):
                    raise _refusal("starting", len(parties), needed, self.limit)
            yield done

    def _measure(self) -> None:
        now = monotonic()
        self._measure_at = now + MEASURE_INTERVAL_S
        earlier, self.used = self.used, _resident_bytes() - self._resident_at_start
        is_near_limit = self.limit == sys.maxsize or 2 * self.used > self.limit
        if self.used > NEGLIGIBLE_BYTES and (is_near_limit or now > self._limit_at):
            self._limit_at = now + LIMIT_INTERVAL_S
            self.limit = int(RUN_SHARE * (self.used + _free_bytes()))
        free = self.limit / RUN_SHARE - self.used
        self.is_at_risk = free < BATCH_BYTES or self.used - earlier > NEGLIGIBLE_BYTES


def _extrapolate(measured: deque[tuple[int, int]], total: int) -> int:
    """Return the bytes in use at the end of a loop, and drop the measurements that are no longer needed.

    Only the rate of the later half counts, because the first processes may be servers that cost more than the others.
    """
    done, used = measured[-1]
    while len(measured) > 2 and measured[1][0] <= done // 2:
        measured.popleft()
    done_earlier, used_earlier = measured[0]
    return used + max(0, used - used_earlier) * (total - done) // max(1, done - done_earlier)


def fits(needed: float) -> bool:
    """Return whether a run that has not started may take this many bytes."""
    return needed <= NEGLIGIBLE_BYTES or needed <= RUN_SHARE * _free_bytes()


def require_fit(what: str, n: int, needed: float, is_quadratic: bool = False) -> None:
    """Raise NotEnoughMemory, with a size that fits, unless ``needed`` bytes for ``n`` processes fit into a budget."""
    if not fits(needed):
        raise _refusal(what, n, int(needed), max(0, int(RUN_SHARE * _free_bytes())), is_quadratic)


def _refusal(what: str, n: int, needed: int, limit: int, is_quadratic: bool = False) -> NotEnoughMemory:
    if is_quadratic:
        fitting = math.sqrt(limit / (GROWTH_AFTER_START * needed / n**2 + MIN_BYTES_PER_PAIR))
    else:
        fitting = limit / (GROWTH_AFTER_START * needed / n + MIN_BYTES_PER_PROCESS)
    rounded = max(1, int(float(f"{int(fitting):.2g}")))
    return NotEnoughMemory(
        f"{what} {n:,} processes would take about {format_byte_count(needed)}, but the run may take only "
        f"{format_byte_count(limit)}; use about {rounded:,} processes (--processes {rounded})"
    )


def _resident_bytes() -> int:
    try:
        return private_bytes()
    except OSError:  # macOS has no /proc, and reports the peak in bytes
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def _free_bytes() -> int:
    """Return the bytes that this process can still allocate, also under ``ulimit -v`` and ``ulimit -d``."""
    return min(bytes_available(), bytes_below_ulimit())


@contextmanager
def rare_collections(n: int) -> Iterator[None]:
    """Run the garbage collector less often, because it would spend most of a run visiting its ``n`` processes."""
    young, *older = gc.get_threshold()
    if not 0 < young < MIN_YOUNG_OBJECTS:  # the collector is off, or another run has raised the threshold
        yield
        return
    gc.set_threshold(max(MIN_YOUNG_OBJECTS, YOUNG_OBJECTS_PER_PROCESS * n), *older)
    try:
        yield
    finally:
        gc.set_threshold(young, *older)
