"""Keeps as much of a simulated round's trace as somebody reads.

A protocol's invariants, a user's checks and a diagram read the whole trace. The test of determinism and the simulator's
checks of itself read only its *beginning*, which in a short round is all of it. The other readers take each event once,
so a long round passes its events on and drops them. If it has no reader at all, it stops recording.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from rayrdma.laboratory.faults.plan import Fault
from rayrdma.model.trace import Event

from .effects import Activity
from .kernel import Kernel

BEGINNING_EVENTS, BEGINNING_ENTRIES, BEGINNING_BYTES = 10_000, 20_000, 32 * 2**20
"""The beginning ends after this many handled events, entries of the trace, or bytes of distinct values."""


class Readers(NamedTuple):
    """What the caller needs of a simulated round.

    Attributes:
        trace: whether the observation of a long round must have the trace.
        choices: whether to record the schedule's choices for a replay.
        stream: receives the events that a long round drops, in order.
        only_beginning: whether the round may stop at the end of its beginning.
    """

    trace: bool = True
    choices: bool = True
    stream: Callable[[Sequence[Event]], object] | None = None
    only_beginning: bool = False


class TraceKeeper:
    """Takes the events from a running kernel, and hands them to their readers.

    Attributes:
        beginning: the first entries of the trace, once the round has become long. Otherwise None.
        activity: what the trace says about the effects of faults. It is complete after `finish`.
    """

    def __init__(self, kernel: Kernel, readers: Readers, faults: Sequence[Fault]) -> None:
        self._kernel = kernel
        self._readers = readers
        self.beginning: Sequence[Event] | None = None
        self.activity = Activity(faults)

    def collect(self) -> None:
        """Pass on and drop the events that the kernel has recorded, unless they must be kept."""
        kernel, readers = self._kernel, self._readers
        if (trace := kernel.trace) is None:
            return
        if self.beginning is None:
            is_short = kernel.events < BEGINNING_EVENTS and len(trace) < BEGINNING_ENTRIES
            if is_short and kernel.boundary.crossed_bytes < BEGINNING_BYTES:
                return
            self.beginning = tuple(trace[:BEGINNING_ENTRIES])
        if not readers.trace:
            self.activity.add(trace)
            if readers.stream is not None:
                readers.stream(trace)
            elif not self.activity.needs_events:
                kernel.trace = None
            trace.clear()

    def finish(self) -> None:
        """Collect the last events. The kernel is left with either its whole trace or none."""
        if self.beginning is not None:  # it must not end here, because a repetition need not stop at the same event
            self.collect()
        if self.beginning is not None and not self._readers.trace:
            self._kernel.trace = None
        else:
            self.activity.add(self._kernel.trace or ())
