"""The counter whose calls the benchmarks time."""

from rayrdma.framework.api.decorator import read


class TimedCounter:
    """The counter that both the plain and the replicated actors of the benchmarks run."""

    def __init__(self) -> None:
        self.value = 0

    def add(self, amount: int) -> int:
        """Add ``amount`` to the counter and return the new value."""
        self.value += amount
        return self.value

    @read
    def get(self) -> int:
        """Return the counter's value."""
        return self.value
