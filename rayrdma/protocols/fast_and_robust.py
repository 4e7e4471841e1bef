"""Fast & Robust (P19, section 4.3): Cheap Quorum as the fast path, and Preferential Paxos as the backup.

Assumes: Byzantine processes, with n >= 2 f_P + 1; memories that only crash, with m >= 2 f_M + 1; signatures; Cheap
Quorum's revocable write permission for the leader.

Claims: weak Byzantine agreement, in two delays and with one signature in the common case.

The backup cannot contradict the fast path. If a correct follower decided in Cheap Quorum, all correct processes (at
least f_P+1) enter the backup with that value and a unanimity proof, and such a proof exists for only one value. If a
correct leader decided, they all enter with its value and its signature, and it signed only one value. In both cases the
backup can adopt only that value (the priority decision lemma).

A process that panics joins the backup. Every correct process sees the panic and panics too, even if it has already
decided. So if one correct process joins the backup, n - f_P do.

Invariants, among correct processes: those of Cheap Quorum and of Preferential Paxos, and
    P3  if Cheap Quorum decided v, every correct process enters the backup with v, adopts v and decides v there.
    P4  the decisions of the fast path and of the backup are equal.
"""

from __future__ import annotations

from typing import ClassVar

from rayrdma.model.process import Process
from rayrdma.model.regions import Region, Value

from .cheap_quorum import CheapQuorum, Evidence
from .preferential_paxos import Preference, PreferentialPaxos


class FastAndRobust(CheapQuorum):
    """One process of Fast & Robust.

    Attributes:
        slow: the backup protocol that a process runs after it aborts the fast path.
    """

    name = "fast-and-robust"
    slow: ClassVar[type[PreferentialPaxos]] = PreferentialPaxos

    def __init__(self, process: Process) -> None:
        super().__init__(process)
        self.backup = self.slow(process)

    @classmethod
    def regions(cls, n: int) -> list[Region]:
        """Return the regions of Cheap Quorum and those of Preferential Paxos."""
        return [*CheapQuorum.regions(n), *PreferentialPaxos.regions(n)]

    async def abort(self, value: Value, evidence: Evidence) -> None:
        self.process.note("abort", (value, evidence))
        await self.backup.run(Preference(value, evidence))
