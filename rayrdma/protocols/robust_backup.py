"""Robust Backup(A): a crash-tolerant message-passing protocol A, made Byzantine-tolerant (P19, section 4.1).

Assumes: Byzantine processes, with n >= 2 f_P + 1; memories that only crash, with m >= 2 f_M + 1; signatures; static
permissions. Protocol A must tolerate f_P crashes, and use only messages, timers and Omega.

Claims: if A solves consensus, Robust Backup(A) solves weak Byzantine agreement. It is slow: a message takes 12 delays,
or 14 if its receiver is publishing something else. Paxos, whose leader decides after two messages, takes 26 delays.
With three processes, two of which suffice for a certificate, it takes 22.

Invariants, among correct processes: I1 to I5 of `rayrdma.protocols.broadcast` (all deliver the same messages in order),
and
    I6  no correct process marks another correct process as faulty.
    I7  the invariants of A hold for the messages that were received.

Omega, the leader election of the crash model, only guarantees a leader that is running, so it could elect a Byzantine
process forever. Here the processes lead in rotation instead, for periods that double. Once the network is timely, some
correct process leads for long enough. Processes that were found faulty are skipped.
"""

from __future__ import annotations

from typing import Any, ClassVar

from rayrdma.model.process import Process
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Region, Value

from .broadcast import books
from .paxos import Paxos
from .sizes import check_fits, fits
from .transmission import Transmitter, transmission_of

FIRST_TIMEOUT_PER_PROCESS_DELAYS = 48
"""The first leader's time to decide, per process in the run, in delays (milliseconds in a live run).

In the common case, the last process learns the decision after 13 to 15 delays per process.
"""
MAX_TIMEOUT_DOUBLINGS = 24


class RobustBackup(Protocol):
    """One process of Robust Backup(``of``).

    Attributes:
        of: the crash-tolerant protocol A.
        inputs: the type of the values that A's processes propose.
        over: the `Transmitter` class that carries and verifies A's messages.
    """

    elects = False
    byzantine = True
    goes_on = True
    of: ClassVar[type[Protocol]]
    inputs: ClassVar[Any] = Value
    over: ClassVar[type[Transmitter]] = Transmitter

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.transmitter = self.over(process, self.of, self.decided, self.acceptable)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return the broadcast's regions: one single-writer region per process, and a view of them all."""
        return books(n, transmission_of(cls.of, cls.inputs))

    def acceptable(self, value: Any) -> bool:
        """Return whether ``value`` may be proposed. It must be small enough for every process to copy."""
        return fits(value)

    async def propose(self, value: Value) -> None:
        check_fits(value)
        await self.run(value)

    async def run(self, value: Any) -> None:
        """Propose ``value``, which must be `acceptable`, and keep serving the other processes forever."""
        with self.process.nursery() as nursery:
            nursery.start(self.lead_in_turn())
            await self.transmitter.run(value)

    def decided(self, value: Value) -> None:
        """Handle protocol A's decision: record it in the trace, and decide it unless this process already has."""
        self.process.note("backup", value)
        if not self.process.decided:
            self.process.decide(value)

    async def lead_in_turn(self) -> None:
        """Act as Omega for protocol A: rotate the leader from process 0 on, with doubling timeouts, until A decides."""
        process = self.process
        leader = 0
        for doubled in range(MAX_TIMEOUT_DOUBLINGS):
            await process.sleep(FIRST_TIMEOUT_PER_PROCESS_DELAYS * process.n * 2**doubled)
            if self.transmitter.decided:
                return
            leader = self.after(leader)
            self.transmitter.lead(leader)

    def after(self, leader: int) -> int:
        """Return the next process after ``leader``, in cyclic order, that has not been found faulty."""
        others = [(leader + step) % self.process.n for step in range(1, self.process.n + 1)]
        return next(other for other in others if not self.transmitter.peers[other].faulty)


class RobustBackupPaxos(RobustBackup):
    """Robust Backup(Paxos)."""

    name = "robust-backup-paxos"
    of = Paxos
