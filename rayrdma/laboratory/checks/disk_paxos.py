"""Checks of Disk Paxos (D1 to D5 of `rayrdma.protocols.disk_paxos`), based on the disk operations in a trace.

Each process owns one block per disk. A block holds ``mbal``, the owner's current ballot, and ``bal``, the last ballot
in which it proposed an input.

A disk counts as having accepted a phase 2 block once the owner's next read of that disk finds no higher ballot. Unlike
in Protected Memory Paxos, writing the block to a majority of the disks is not enough: a process with a higher ballot
may have read the disks just before the write.
"""

from __future__ import annotations

from collections.abc import Iterator

from rayrdma.model.operations import READ, READ_REGION, WRITE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.quorums import majority
from rayrdma.model.trace import TookEffect
from rayrdma.protocols.disk_paxos import BLOCKS, Block

from . import paxos
from .observation import Check, Observation, Violation, cached_per_observation, events
from .paxos import Acceptance, BallotUse, Chosen, decisions


def d1_ballots_never_decrease(observation: Observation) -> Violation | None:
    """Check D1: a block's mbal and bal never decrease, and bal <= mbal."""
    blocks: dict[tuple[int, int], Block] = {}
    for _, event, block in _writes(observation):
        key = event.memory, event.register
        before = blocks.get(key, Block(0, 0, None))
        if block.mbal < before.mbal or block.bal < before.bal or block.bal > block.mbal:
            return Violation("D1", f"p{event.process} wrote {block!r} over {before!r} on disk {event.memory}")
        blocks[key] = block
    return None


def d2_one_input_a_ballot(observation: Observation) -> Violation | None:
    """Check D2: each ballot belongs to one process and carries one input."""
    return paxos.one_value_a_ballot("D2", _uses(observation))


def d3_chosen_input_stays(observation: Observation) -> Violation | None:
    """Check D3: once input v is chosen in ballot b, every block with bal above b carries v."""
    return paxos.chosen_value_stays("D3", _uses(observation), _choices(observation))


def d4_decisions_were_chosen(observation: Observation) -> Violation | None:
    """Check D4: each decided value was chosen earlier. Agreement and validity are left to the checks in `outcome`."""
    return paxos.decisions_were_chosen("D4", _choices(observation), decisions(observation))


def d5_write_before_read(observation: Observation) -> Violation | None:
    """Check D5: in each phase, a process reads a disk only after its own write to that disk has taken effect."""
    wrote: set[tuple[int, int]] = set()
    for _, event in events(observation, TookEffect):
        if event.region == BLOCKS:
            key = event.process, event.memory
            if event.operation is WRITE and event.response is ACK:
                wrote.add(key)
            elif event.operation in (READ, READ_REGION):
                if key not in wrote:
                    return Violation("D5", f"p{event.process} read disk {event.memory} before it wrote there")
                wrote.remove(key)
    return None


def _writes(observation: Observation) -> Iterator[tuple[int, TookEffect, Block]]:
    """Yield (trace position, event, block) for each successful write of a block."""
    for position, event in events(observation, TookEffect):
        if event.operation is WRITE and event.response is ACK and isinstance(event.argument, Block):
            yield position, event, event.argument


def _uses(observation: Observation) -> Iterator[BallotUse]:
    for position, event, block in _writes(observation):
        yield BallotUse(position, event.process, block.mbal, block.bal, block.inp)


@cached_per_observation
def _choices(observation: Observation) -> list[Chosen]:
    return list(paxos.choices(_accepted(observation), majority(observation.memories)))


def _accepted(observation: Observation) -> Iterator[Acceptance]:
    written: dict[tuple[int, int], Block] = {}
    for position, event in events(observation, TookEffect):
        key = event.process, event.memory
        if event.operation is WRITE and event.response is ACK and isinstance(event.argument, Block):
            written[key] = event.argument
        elif event.region == BLOCKS and event.operation is READ_REGION and event.response is not NAK and key in written:
            block = written.pop(key)
            highest = max((other.mbal for other in event.response if other is not None), default=0)
            if 0 < block.bal == block.mbal >= highest:
                yield Acceptance(position, event.memory, block.bal, block.inp)


DISK_PAXOS: tuple[Check, ...] = (
    d1_ballots_never_decrease,
    d2_one_input_a_ballot,
    d3_chosen_input_stays,
    d4_decisions_were_chosen,
    d5_write_before_read,
)
