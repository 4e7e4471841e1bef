"""Links that lose messages or keep their order, in a run whose events are picked by a chooser.

The chooser sets the timing, so a latency, a bandwidth and a CPU time mean nothing here. Each loss is recorded by name
instead of being drawn from a seed, so that the other losses stay where they are when a run is shrunk.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from typing import NamedTuple

from rayrdma.model.trace import Lost

from .legs import Sent
from .process import Engine
from .schedule import Schedule
from .world import DELIVERY


class MessageName(NamedTuple):
    """Identifies a message by its ends, its type, and the number of ``earlier`` messages with the same."""

    sender: int
    to: int
    type: str
    earlier: int


Loses = Callable[[MessageName], bool]
"""A function that is called once for each message to another process, and returns whether that is lost."""


class ChosenLinks:
    """The links of one run. If they are ordered, only the oldest message of each pair is a pending event.

    No chooser can therefore reorder a pair's messages, and none needs to know about this.

    Attributes:
        lost: the messages that were lost.
    """

    def __init__(self, kernel: Engine, schedule: Schedule, is_ordered: bool, loses: Loses | None) -> None:
        self._kernel, self._delay, self._is_ordered, self._loses = kernel, schedule.delay, is_ordered, loses
        self._counts: Counter[tuple[int, int, str]] = Counter()
        # For each pair with a pending message, the keys and contents of those behind it.
        self._queues: dict[tuple[int, int], deque[tuple[int, Sent]]] = {}
        self.lost: list[MessageName] = []

    def send(self, sent: Sent, size: int) -> None:
        """Lose a message, queue it, or make its arrival a pending event."""
        kernel, (sender, to, message, _) = self._kernel, sent
        key = kernel.base + kernel.span(self._delay(sender, -1 - to, kernel.elapsed())) + DELIVERY
        if self._loses is not None and sender != to:
            alike = sender, to, type(message).__name__
            name = MessageName(*alike, self._counts[alike])
            self._counts[alike] += 1
            if self._loses(name):
                self.lost.append(name)
                if kernel.trace is not None:
                    kernel.trace.append(Lost(kernel.now, sender, to, message))
                return
        if not self._is_ordered:
            kernel.push((key, kernel.sequence, kernel.on_delivery, sent))
        elif (sender, to) in self._queues:
            self._queues[sender, to].append((key, sent))
        else:
            self._queues[sender, to] = deque()
            kernel.push((key, kernel.sequence, self._deliver_in_order, sent))

    def _deliver_in_order(self, sent: Sent) -> None:
        kernel, pair = self._kernel, sent[:2]
        if queue := self._queues[pair]:
            key, following = queue.popleft()
            kernel.sequence += 1  # choosers recognize a new event by its higher number
            kernel.push((key, kernel.sequence, self._deliver_in_order, following))
        else:
            del self._queues[pair]
        kernel.on_delivery(sent)
