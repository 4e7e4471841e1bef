"""Snapshots stay readable while drafts are written, adopted and dropped in any order, and no stale chunk remains."""

import random
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest

from rayrdma.framework.core.consensus.entries import NOTES, Chunk, LogShape, snapshot_region
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Jitter
from rayrdma.model.errors import ProtocolError
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

SHAPE = LogShape(ring=1000, chunks=24, chunk_bytes=64, large_bytes=1)
WRITER, STEPS = 0, 60


def state_after(slot):
    return b"%d;" % slot * (20 + slot * 7 % 30)


def batches(first, last):
    return [b"%d" % slot for slot in range(first, last + 1)]


class Drafting(Protocol):
    """The writer changes its snapshot at random. The other process reads whatever the memories hold."""

    name = "drafting"
    seed, adoptions, problems = 0, [], []

    @classmethod
    def regions(cls, n):
        return SHAPE.regions(n)

    async def propose(self, value):
        process = self.process
        self.rng, self.snapshots = random.Random(f"{self.seed} {process.id}"), Snapshots(process, SHAPE, lived=False)
        self.snapshots.switch_memories(process.memories)
        with process.nursery() as nursery:
            for memory in process.memories:
                nursery.start(self.snapshots.write(memory, 0) if process.id == WRITER else self.keep_reading(memory))
            await (self.change() if process.id == WRITER else process.sleep(STEPS * 12))
        process.decide("done")

    async def change(self):
        process, snapshots, rng, slot, rest = self.process, self.snapshots, self.rng, 0, b""
        for _ in range(STEPS):
            await process.sleep(rng.choice([1, 3, 30]))
            draft, choice = snapshots.draft, rng.random()
            if draft is not None and rest and choice < 0.6:
                snapshots.fill_draft(rest)
                rest = b""
            elif draft is not None and not (rest or draft.is_complete) and choice < 0.6:
                draft.is_complete = True
            elif draft is not None and choice > 0.95:
                snapshots.drop_draft()
            elif draft is None and choice < 0.4:
                last = max(1, slot + rng.choice([-9, -1, 0, 1, 2, 3, 3, 3]))
                base, slot = max(0, last - rng.randint(1, 12)), max(slot, last)
                state, copied = state_after(base), rng.randint(base, last)
                chunks = [Chunk(base, state[start : start + 30]) for start in range(0, len(state), 30)]
                chunks += [Chunk(each, ENCODE(batches(each, each))) for each in range(base + 1, copied + 1)]
                if snapshots.take_over(chunks, batches(copied + 1, last)) and rng.random() < 0.3:
                    rest = state_after(snapshots.begin_draft().base)
            else:
                slot += rng.randint(1, 3)
                if choice > 0.9 or not snapshots.add(slot, batches(snapshots.slot + 1, slot)):
                    snapshots.take(slot, state_after(slot))
                elif draft is None:
                    rest = state_after(snapshots.begin_draft().base)
                elif snapshots.draft is None:
                    self.adoptions.append(slot)
        snapshots.drop_draft()
        await process.sleep(500)
        for memory in process.memories:
            found = await snapshots.read(memory, await process.read_region(memory, NOTES))
            self.check(found, 0, is_required=True)
            chunks = filter(None, await process.read_region(memory, snapshot_region(WRITER)))
            if found.slot != snapshots.slot or any(chunk.part and not found.base <= chunk.slot for chunk in chunks):
                self.problems.append(f"memory {memory} holds stale chunks")

    async def keep_reading(self, memory):
        process, snapshots = self.process, self.snapshots
        while True:
            notes = await process.read_region(memory, NOTES)
            newest = snapshots.newest_slot(notes)
            applied = self.rng.choice([0, max(0, newest - self.rng.randint(1, 12))])
            await process.sleep(self.rng.choice([1, 1, 100]))
            found = await snapshots.read(memory, notes, applied)
            # If no newer snapshot has been named since, this one must have been intact, as it would be after a crash.
            is_newest = newest == snapshots.newest_slot(await process.read_region(memory, NOTES))
            self.check(found, applied, is_required=newest > 0 and is_newest)

    def check(self, found, applied, is_required):
        if found is None:
            self.problems += ["the newest snapshot is unreadable"] * is_required
        elif [*found.batches] != batches(found.base + 1, found.slot):
            self.problems.append(f"wrong batches in {found}")
        elif found.state != (b"" if applied and applied >= found.base else state_after(found.base)):
            self.problems.append(f"wrong state in {found}")


def check_seeds(seeds):
    adoptions, problems = [], []
    for seed in seeds:
        protocol = type("Seeded", (Drafting,), {"seed": seed, "adoptions": adoptions, "problems": problems})
        with closing(Kernel(protocol, ("", ""), 3, Jitter(seed, 2))) as kernel:
            kernel.run(event_limit=100_000)
            assert len(kernel.decisions) == 2
        assert problems == [], seed
    return len(adoptions)


@pytest.mark.slow
def test_readers_always_find_a_correct_snapshot():
    assert check_seeds(range(60)) > 60


@pytest.mark.sampled
@pytest.mark.parametrize("patch", read_patches(Path(__file__).with_name("drafts.diff")), ids=lambda patch: patch.name)
def test_a_mutant_is_caught(patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with rejecting_missing_names(), pytest.raises((AssertionError, ProtocolError)):
        check_seeds(range(60))


@pytest.mark.parametrize("may_merge", [True, False])
def test_a_takeover_frees_chunks_or_leaves_the_draft_due(monkeypatch, may_merge):
    monkeypatch.setattr("rayrdma.framework.core.consensus.snapshots.MAX_MERGED_BYTES", 1000 * may_merge)
    snapshots = Snapshots(Mock(memories=[0]), SHAPE, lived=False)
    increments = [Chunk(slot, ENCODE(batches(slot, slot))) for slot in range(2, SHAPE.chunks)]
    assert snapshots.take_over([Chunk(1, b"state"), *increments], [])
    assert snapshots.is_renewal_due != may_merge
    assert all(snapshots.add(slot, batches(slot, slot)) for slot in range(SHAPE.chunks, SHAPE.chunks + 9)) == may_merge


@pytest.mark.parametrize("spare_bytes", [0, 1 << 20])
def test_a_takeover_keeps_to_the_budget_for_batches(spare_bytes):
    snapshots = Snapshots(Mock(memories=[0]), LogShape(chunks=4, chunk_bytes=1 << 20), lived=False)
    assert snapshots.take_over([Chunk(1, b"state")], [bytes(100_000)], spare_bytes) == bool(spare_bytes)
