"""An actor without processes, stand-alone or in a pool. The test is its dispatcher and its clock."""

from msgspec.msgpack import decode

from rayrdma.framework.core.consensus.entries import MemorySet, Open
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.outbox_records import (
    ITSELF,
    OUTBOX_PREFIX,
    Collect,
    FallDue,
    Message,
    Receipt,
    Receive,
)
from rayrdma.model.regions import ENCODE
from tests.framework.core.pool_members import ROOMY, SECOND, Led


class Alone(Led):
    """The leader of a stand-alone actor."""

    def __init__(self, machine):
        self.sessions = create_sessions(machine, 9, MemorySet(0, (0,)), cache_bytes=1 << 20, eviction_slots=1 << 20)
        self.log, self.time, self.most, self.number = [], SECOND, ROOMY, 0
        self.session = self.decide(Open("caller"))[0].session

    def call(self, origin, method, *args):
        return self.ask(method, *args)


class OutboxHarness:
    """A sender.

    Args:
        load: as the state machine takes it.
    """

    def __init__(self, value, pooled, atomic=False, **load):
        if pooled:
            self.led = Led(**load)
            self.origin = self.led.make(value, atomic=atomic)
        else:
            self.led, self.origin = Alone((AtomicMachine if atomic else ActorMachine)(value, **load)), ""

    def call(self, method, *args):
        return self.led.call(self.origin, method, *args)

    def wait(self, seconds):
        self.led.time += int(seconds * SECOND)
        self.call(OUTBOX_PREFIX, ENCODE(FallDue()))

    def collect(self, receiver=ITSELF, receipts=(), attempt=1, last=False):
        command = Collect(receiver, receipts, attempt, last=last)
        return decode(self.call(OUTBOX_PREFIX, ENCODE(command)), type=list[Message] | None)

    def receive(self, messages):
        return decode(self.call(OUTBOX_PREFIX + messages[0].method, ENCODE(Receive("", messages))), type=list[Receipt])

    def deliver(self, seconds=0):
        """Let time pass, and deliver all messages to the actor itself."""
        self.wait(seconds)
        receipts = ()
        while messages := self.collect(receipts=receipts):
            receipts = self.receive(messages)

    def fail_over(self):
        """Continue from a snapshot."""
        self.led.sessions.restore(self.led.sessions.snapshot())
