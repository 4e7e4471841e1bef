"""Drives a `CoroutineMachine` without a log."""

from rayrdma.framework.construction.constructor import construct
from rayrdma.framework.core.consensus.interface import NO_STATE, TICK, Moment
from rayrdma.framework.core.coroutines.construction import ConstructionLoop
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.protocol import CallSuspended, Tick
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.determinism.install import install
from rayrdma.version import FORMAT

START_NS = 1_900_000_000 * 10**9


class Driven:
    """One replica, with a clock that the test advances."""

    def __init__(self, cls, *args, limits=None, versions=None):
        install()
        self.versions, self.now_ns, self.seed = {b"": cls, **(versions or {})}, START_NS, 0
        loop = ConstructionLoop(lambda: START_NS)
        try:
            first = loop.first_snapshot(construct(cls, args, {}, loop=loop), limits or {})
        finally:
            loop.discard()
        self.machine = None
        self.restore(first)

    def restore(self, snapshot=None):
        """Replace the machine by one that starts from a snapshot, by default its own."""
        snapshot, old = snapshot or self.machine.snapshot(), self.machine
        self.machine = CoroutineMachine(None, lambda: False, self.versions.__getitem__, NO_STATE)
        self.machine.restore(snapshot)
        if old is not None:
            old.close()

    def moment(self):
        self.seed += 1
        self.machine.execution.clock_ns = 0
        return Moment(self.now_ns, self.seed, key=b"key", format=FORMAT)

    def call(self, method, *args, **kwargs):
        return unpack(self.machine.call(method, pack(args, kwargs), self.moment()))

    def start(self, method, *args):
        """Make a call that must wait, and return its ticket."""
        try:
            returned = self.call(method, *args)
        except CallSuspended as suspended:
            return suspended.ticket
        raise AssertionError(f"{method} returned {returned!r}")

    def result(self, ticket):
        return unpack(self.table.results[ticket])

    def tick(self, tick=None, **fields):
        self.call(TICK, *(tick or Tick(**fields)).args)

    def sleep(self, seconds):
        """Advance the clock, and log the ticks that become due."""
        end_ns = self.now_ns + int(seconds * 1e9)
        while (due_ns := self.machine.next_due_ns) <= end_ns and self.now_ns < end_ns:
            self.now_ns = max(self.now_ns + 1_000_000, int(due_ns))
            self.tick(due_ns=int(due_ns))
        self.now_ns = max(self.now_ns, end_ns)

    @property
    def table(self):
        return self.machine.scheduler.table

    @property
    def value(self):
        return self.machine.value

    def blockers(self):
        return [task.label for task in self.machine.blockers()]
