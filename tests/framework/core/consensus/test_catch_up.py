"""Who is behind finds a snapshot on whatever memory has one, though another memory says that his slot is gone."""

from __future__ import annotations

from contextlib import closing

from rayrdma.framework.core.consensus.entries import LOG, NOTES, Batch, Entry, MemorySet, Open
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.laboratory.faults.plan import Crash
from rayrdma.laboratory.log_harness.replicated_log import RegisterMachine, ReplicatedLog
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.regions import ENCODE, Value
from tests.mutation import known

BEHIND, CLIENT = 1, 2
REUSED, SNAPSHOT, CRASHED = range(3)
"""What an old leader left on each memory, the last of which is gone."""


def applied_by_who_is_behind(log: type[ReplicatedLog]) -> int:
    """The last slot that a replica comes to, after five went into a ring of four, and nothing more happens."""

    class Left(log):  # type: ignore[misc, valid-type]
        clients = 1

        async def propose(self, value: Value) -> None:
            if self.process.id == BEHIND:
                await self.process.sleep(100)
                return await super().propose(value)
            if self.process.id == CLIENT:
                return None
            process, shape = self.process, self.shape
            batch = ENCODE(Batch(0, 0, (Open("somebody"),)))
            for slot in range(1, 6):
                await process.write(REUSED, LOG, shape.register(slot, process.n), Entry(slot, 1, slot - 1, batch))
            await process.write(REUSED, NOTES, 0, 5)
            snapshots = Snapshots(process, shape, lived=False)
            state = Sessions(RegisterMachine(process), shape.sessions, MemorySet(0, tuple(process.memories)), 0, 1)
            snapshots.take(4, state.snapshot())
            await snapshots.write(SNAPSHOT, 0)

    with closing(Kernel(Left, ("",) * 3, 3, Constant(), [Crash(memory=CRASHED)])) as kernel:
        kernel.run(event_limit=5_000)
        return kernel._protocols[BEHIND].replica.state.applied  # type: ignore[attr-defined, no-any-return]


def test_a_snapshot_is_looked_for_everywhere() -> None:
    assert applied_by_who_is_behind(ReplicatedLog) == 4
    mistake = known("replicated-log: who is behind looks for a snapshot only where the slot is gone")
    assert applied_by_who_is_behind(mistake.build()) == 0
