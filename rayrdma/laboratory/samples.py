"""The numbers that processes have noted, which a run keeps without a trace, in 20 bytes each."""

from __future__ import annotations

import math
from array import array
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from rayrdma.model.errors import UsageError

_COLUMNS = "times", "processes", "values"
_NUMBERS_PER_PIECE = 65_536


class Samples:
    """The numbers that were noted under one name. The statistics leave out NaN, and are NaN if nothing else remains.

    Attributes:
        times: when each was noted, by `Process.now` without any clock skew.
        processes: the process that noted each.
        values: the numbers.
    """

    __slots__ = _COLUMNS

    def __init__(self) -> None:
        self.times, self.processes, self.values = array("d"), array("i"), array("d")

    def __len__(self) -> int:
        return len(self.values)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Samples) and all(
            getattr(self, name).tobytes() == getattr(other, name).tobytes() for name in _COLUMNS
        )

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<Samples: {len(self)}>"

    @property
    def mean(self) -> float:
        """The mean of the values."""
        count = len(self) - sum(map(math.isnan, self.values))
        return sum(value for value in self.values if value == value) / count if count else math.nan

    def percentile(self, percent: float) -> float:
        """Return the smallest value that is at least as large as this percentage of the values. 50 is the median."""
        if not 0 <= percent <= 100:
            raise UsageError(f"there is no percentile {percent}; use a number from 0 to 100")
        return self._percentiles(percent)[0]

    def summary(self) -> dict[str, float]:
        """Return the count, mean, minimum, median, 99th percentile and maximum."""
        ranked = zip(("min", "p50", "p99", "max"), self._percentiles(0, 50, 99, 100), strict=True)
        return {"count": len(self), "mean": self.mean, **dict(ranked)}

    def _percentiles(self, *percents: float) -> list[float]:
        import numpy as np  # imported late: a run without samples does not need it

        values = np.asarray(self.values)
        if not len(values := values[~np.isnan(values)]):
            return [math.nan] * len(percents)
        return [*map(float, np.percentile(values, percents, method="inverted_cdf"))]


class SampleBook(dict[str, Samples]):
    """The samples of a run, by name."""

    def add(self, name: str, time: float, process: int, value: Any) -> None:
        """Add a note if its value is a number."""
        if isinstance(value, (int, float)) and isinstance(name, str):
            if (samples := self.get(name)) is None:
                samples = self[name] = Samples()
            try:
                samples.values.append(value)
            except OverflowError:  # a protocol may note any integer for its checks, such as a key of 2048 bits
                samples.values.append(math.inf if value > 0 else -math.inf)
            samples.times.append(time)
            samples.processes.append(process)

    def merge(self, other: Mapping[str, Samples]) -> None:
        """Append the samples of another round or actor."""
        for name, samples in other.items():
            own = self.setdefault(name, Samples())
            for column in _COLUMNS:
                getattr(own, column).extend(getattr(samples, column))


def encode_samples(book: Mapping[str, Samples]) -> Iterator[bytes]:
    """Yield, in small pieces, a JSON object that has the three columns of each name."""
    for position, (name, samples) in enumerate(book.items()):
        yield (b"," if position else b"{") + msgspec.json.encode(name) + b":"
        for column in _COLUMNS:
            yield (b"{" if column == _COLUMNS[0] else b"],") + msgspec.json.encode(column) + b":["
            numbers = getattr(samples, column)
            for start in range(0, len(numbers), _NUMBERS_PER_PIECE):
                piece = msgspec.json.encode(numbers[start : start + _NUMBERS_PER_PIECE].tolist())
                yield (b"," if start else b"") + piece[1:-1]
        yield b"]}"
    yield b"}" if book else b"{}"
