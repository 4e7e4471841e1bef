"""K12: writers reuse blobs while collectors delete them, and any of them may stall for long."""

import random
from contextlib import suppress
from itertools import islice, product
from pathlib import Path

import pytest

from rayrdma.framework.storage import journal_reader, journal_writer, stored_blobs
from rayrdma.framework.storage.epochs import claim_epoch
from rayrdma.framework.storage.file_names import BLOB_FILE, SNAPSHOT_FILE, files_by_slot
from rayrdma.framework.storage.files import run_storage_steps
from rayrdma.framework.storage.journal import JournalIncomplete
from rayrdma.framework.storage.operations import Concurrently
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.transports.blobs.blob import blob_in_heap
from rayrdma.transports.blobs.bundle import by_name, new_bundle
from tests.framework.storage.test_journal import Storage
from tests.merged_modules import merged, merged_mutant

MODULES = stored_blobs, journal_reader, journal_writer
REAL = merged(MODULES)
MUTANTS = read_patches(Path(__file__).with_name("stored_blobs.diff"))


def naming(*numbers, outline=b""):
    return new_bundle(outline, None, buffers=[[blob_in_heap(b"%d" % each)] for each in numbers])


def one_by_one(steps, rng):
    """Yield the parts of each `Concurrently` separately, in a random order."""
    with suppress(StopIteration):
        result = None
        while True:
            operation = steps.send(result)
            parts = operation.operations if isinstance(operation, Concurrently) else [operation]
            for part in rng.sample(parts, len(parts)):
                result = yield part


def interleave(seed, module):
    """Take random turns between a leader, its collectors and its followers. The journal must always be readable."""
    rng, storage = random.Random(seed), Storage()
    run_storage_steps(storage, module.write_snapshot(1, 0, naming(0)))
    journal = module.JournalWriter(1, "leader")
    tasks = {}

    def start(steps):
        tasks[one_by_one(steps, rng)] = None, rng.choice([0.05, 1, 10])

    def lead():
        for slot in range(1, 25):
            yield from journal.store([naming(rng.randrange(6))])
            if rng.random() < 0.6:
                start(module.write_snapshot(1, slot, naming(rng.randrange(6), rng.randrange(6))))
            start(journal.collect_garbage())

    tasks[one_by_one(lead(), rng)] = None, 1
    while tasks:
        (steps,) = rng.choices([*tasks], [speed for _, speed in tasks.values()])
        result, speed = tasks[steps]
        try:
            operation = steps.send(result)
        except StopIteration:
            del tasks[steps]
            continue
        tasks[steps] = storage.execute(operation), speed if rng.random() < 0.8 else rng.choice([0.05, 1, 10])
        if getattr(operation, "name", "").endswith((".blob", ".snapshot", ".batches")):
            stored = run_storage_steps(storage, module.read_epoch(1))
            assert stored.slot == max(files_by_slot(SNAPSHOT_FILE, storage.files).values())
            assert stored.slot + len(stored.batches) >= journal.stored
    assert run_storage_steps(storage, module.read_first_snapshot(1)) == naming(0)


def in_steps(storage, steps):
    """Yield after each operation."""
    with suppress(StopIteration):
        result = None
        while True:
            yield (result := storage.execute(steps.send(result)))


def overtake_a_writer(module):
    """Stop a writer after each of its operations, while the blob that it reuses passes the horizon."""
    for writer_steps, collector_steps in product(range(9), range(12)):
        storage = Storage()
        for slot, state in enumerate([b"empty", naming(1)]):
            run_storage_steps(storage, module.write_snapshot(1, slot, state))
        writer = in_steps(storage, module.write_snapshot(1, 9, naming(1)))
        [*islice(writer, writer_steps)]
        for slot in 2, 3:
            run_storage_steps(storage, module.write_snapshot(1, slot, naming(2)))
        collector = in_steps(storage, module.JournalWriter(1, "leader").collect_garbage())
        [*islice(collector, collector_steps), *writer, *collector]
        assert run_storage_steps(storage, module.read_epoch(1)).slot == 9


@pytest.mark.slow
def test_no_needed_blob_is_deleted():
    overtake_a_writer(REAL)
    for seed in range(30):
        interleave(seed, REAL)


@pytest.mark.parametrize("patch", MUTANTS, ids=lambda patch: patch.told_by)
def test_a_mutant_is_caught(patch):
    module = merged_mutant(MODULES, patch.told_by, patch.edits)
    with pytest.raises(JournalIncomplete):
        overtake_a_writer(module)


def sliding_window(keep=0.0):
    """Return a storage in which each slot has added one blob to a state of the last ten, and the bytes of snapshots."""
    storage, journal, written = Storage(), REAL.JournalWriter(1, "leader"), []
    run_storage_steps(storage, claim_epoch("first"))
    run_storage_steps(storage, REAL.write_snapshot(1, 0, b"empty"))
    for slot in range(1, 53):
        run_storage_steps(storage, journal.store([naming(slot, outline=b"%d" % slot)]))
        if slot % 5 == 0:
            state = naming(*range(max(1, slot - 9), slot + 1))
            written.append(run_storage_steps(storage, REAL.write_snapshot(1, slot, state)) - len(by_name(state)))
            run_storage_steps(storage, journal.collect_garbage(slot, keep))
    return storage, written


def test_each_blob_is_written_once_and_deleted_when_two_snapshots_lack_it():
    storage, written = sliding_window()
    assert not any(written)
    assert [*files_by_slot(BLOB_FILE, storage.files).values()] == [*range(36, 53)]


def test_the_blobs_of_the_retention_time_stay():
    storage, _ = sliding_window(keep=15.0)
    for time in range(35, 53):
        stored = run_storage_steps(storage, REAL.read_state_at(time, lambda batch: int(batch.outline())))
        assert stored.slot + len(stored.batches) == time
    assert min(files_by_slot(BLOB_FILE, storage.files).values()) > 1


@pytest.mark.parametrize("slot", [42, 48, 52], ids=["in both snapshots", "in one and its batch", "in the last batch"])
@pytest.mark.parametrize("fate", ["damaged", "missing"])
def test_a_lost_blob_is_named(slot, fate):
    storage, _ = sliding_window()
    (name,) = (name for name, each in files_by_slot(BLOB_FILE, storage.files).items() if each == slot)
    del storage.files[name]
    if fate == "damaged":
        storage.files[name] = [b"other"]
    with pytest.raises(JournalIncomplete, match=f"the blob .*{name[-69:-5]}.* is {fate}"):
        run_storage_steps(storage, REAL.read_epoch(1))


def test_later_snapshots_replace_a_damaged_blob():
    storage, _ = sliding_window()
    storage.files[max(files_by_slot(BLOB_FILE, storage.files))] = [b"other"]
    for slot in range(53, 57):
        run_storage_steps(storage, REAL.write_snapshot(1, slot, naming(*range(43, 53))))
    assert run_storage_steps(storage, REAL.read_epoch(1)).slot == 56


def test_finding_a_time_reads_the_blobs_of_few_batches():
    storage, _ = sliding_window(keep=100.0)
    names, execute = [], storage.execute
    storage.execute = lambda operation: names.append(getattr(operation, "name", "")) or execute(operation)
    stored = run_storage_steps(storage, REAL.read_state_at(2, lambda batch: int(batch.outline())))
    assert (stored.slot, len(stored.batches)) == (0, 2)
    assert len(files_by_slot(BLOB_FILE, names)) <= 2 + (52).bit_length()


@pytest.mark.sampled
@pytest.mark.parametrize("lost", [13, 27, 52])
def test_a_lost_blob_never_gives_the_state_of_another_time(lost):
    storage, _ = sliding_window(keep=100.0)
    run_storage_steps(storage, REAL.write_snapshot(1, 52, b"empty"))
    del storage.files[[*files_by_slot(BLOB_FILE, storage.files)][lost - 1]]
    found = {}
    for time in range(53):
        with suppress(JournalIncomplete):
            stored = run_storage_steps(storage, REAL.read_state_at(time, lambda batch: int(batch.outline())))
            found[time] = stored.slot + len(stored.batches)
    assert [*found] == [*found.values()]
    assert found.keys() >= {*range(lost - 1)}


def test_a_fallback_names_the_lost_blob():
    storage, _ = sliding_window()
    assert not run_storage_steps(storage, REAL.read_epoch(1)).damage
    run_storage_steps(storage, REAL.write_snapshot(1, 52, state := naming(99)))
    (blob,) = state.blobs
    del storage.files[f"00000001/{52:020}-{blob}.blob"]
    stored = run_storage_steps(storage, REAL.read_epoch(1))
    assert (stored.slot, len(stored.batches), stored.damage) == (50, 2, f"the blob {blob} of epoch 1 is missing")
