"""The five workloads, which every system implements in its own usual way.

ring       A token goes round the processes.
rounds     Every process sends to all, and waits for all messages of that round.
flood      Process 0 starts rumours. A process passes each new one to its neighbours in a random regular graph, and ends
           when it has heard every rumour from every neighbour.
registers  A process writes its register in a memory, and reads its successor's. It uses the memories in turn.
timers     A process sleeps, sends to its successor, and waits for its predecessor under a timeout that never expires.

In a simulator, a message takes one unit of time, and a memory operation two. In a live run, a unit is a millisecond.
"""

from dataclasses import dataclass
from functools import cached_property

from rayrdma import make_topology

DEGREE = 8
MEMORIES = 3
SLEEP_MS, TIMEOUT_MS = 1, 60_000


@dataclass(frozen=True)
class Workload:
    """A workload for ``n`` processes. ``repeats`` is its number of laps, rounds or rumours."""

    name: str
    n: int
    repeats: int

    @property
    def label(self):
        return f"{self.name.title()}, {self.n:,}"

    @property
    def operations(self):
        """The number of messages and memory operations in a run."""
        each = {"ring": 1, "rounds": self.n, "flood": DEGREE, "registers": 2, "timers": 1}
        return self.repeats * self.n * each[self.name]

    @cached_property
    def topology(self):
        """The graph of a flood, or None. It is built once, outside the measured time."""
        return make_topology("random-regular", processes=self.n, degree=DEGREE) if self.name == "flood" else None

    @cached_property
    def neighbours(self):
        return self.topology.graph().neighbours if self.topology else [()] * self.n
