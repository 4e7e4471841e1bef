"""An attack that shows why shared memory without permissions cannot tolerate a Byzantine process.

In Disk Paxos each process records the value that it has accepted in its own *block* (register) on every disk. A process
that may write every block can rewrite what the others have accepted.
"""

from __future__ import annotations

import msgspec

from rayrdma.laboratory.faults.behaviour import Behaviour
from rayrdma.model.outcomes import NAK
from rayrdma.model.regions import Value
from rayrdma.protocols.disk_paxos import BLOCKS, Block, DiskPaxosTwoPhase

from .generic import CONFLICTING_VALUE


class OverwritesBlocks(Behaviour):
    """An attacker that keeps replacing the accepted value in every Disk Paxos block, on every disk, with its own."""

    name = "overwrites-blocks"
    attacks = (DiskPaxosTwoPhase,)

    async def run(self, value: Value) -> None:
        process = self.process
        watch = process.watch()
        while True:
            for disk in process.memories:
                (blocks,) = await process.first(1, [process.read_region(disk, BLOCKS), process.sleep(30)])
                if blocks is None or blocks is NAK:
                    continue  # the read was refused or timed out, perhaps because the disk crashed
                for owner, block in enumerate(blocks):
                    if isinstance(block, Block) and block.bal and block.inp != CONFLICTING_VALUE:
                        process.write(disk, BLOCKS, owner, msgspec.structs.replace(block, inp=CONFLICTING_VALUE))
            await watch.changed()
