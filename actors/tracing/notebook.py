"""Keeps what the correct processes of a host note in one round, whether or not the round is traced."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayrdma.laboratory.samples import SampleBook, Samples
from rayrdma.model.trace import Noted, as_json_value

MAX_UNTRACED_NOTES = 100_000
"""A round without a trace keeps this many notes as events, each host its share. Its samples have no limit."""
OMITTED = "later notes of this actor are omitted; use --trace"


class Notebook:
    """The samples of one host, and the notes of its processes that have no log of their own.

    Args:
        share: the host's share of the run's processes.
    """

    def __init__(self, share: float) -> None:
        self.samples = SampleBook()
        self.notes: list[Noted] = []
        self._limit = max(1, int(share * MAX_UNTRACED_NOTES))

    def keep(self, time: float, process: int, what: str, value: Any) -> None:
        """Keep a note for the run's trace file. The first that does not fit is replaced by a note that says so."""
        if len(self.notes) < self._limit:
            # Only the file needs the value, and its text can leave the actor even if its class cannot.
            is_plain = value is None or type(value) in (int, float, str, bool)
            self.notes.append(Noted(time, process, what, value if is_plain else as_json_value(value)))
        elif len(self.notes) == self._limit:
            self.notes.append(Noted(time, process, OMITTED, None))


def merge_samples(books: Sequence[SampleBook]) -> SampleBook:
    """Return the samples of all hosts in the order of their times, as the simulator has them."""
    merged = SampleBook()
    for book in books:
        for samples in book.values():
            # A host that has reported in the middle of a turn may have been adding to the columns.
            complete = min(len(samples.times), len(samples.processes), len(samples.values))
            del samples.times[complete:], samples.processes[complete:], samples.values[complete:]
        merged.merge(book)
    for samples in merged.values() if len(books) > 1 else ():
        _sort_by_time(samples)
    return merged


def _sort_by_time(samples: Samples) -> None:
    import numpy as np  # imported late: a run without samples does not need it

    order = np.argsort(samples.times, kind="stable")
    for column in map(np.asarray, (samples.times, samples.processes, samples.values)):
        column[:] = column[order]
