"""State that outlives its cluster: leaders and clusters side by side, deaths anywhere, torn and damaged files."""

from __future__ import annotations

import random
from collections.abc import Generator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import msgspec
import pytest

from rayrdma.framework.storage import epochs, file_names, journal_reader, journal_writer
from rayrdma.framework.storage.journal import Claim, JournalIncomplete, Moved
from rayrdma.framework.storage.operations import Append, Concurrently, Delete, Epochs, Get, List, Operation, Put, Read
from rayrdma.laboratory.mutants.diff import Patch, read_patches
from tests.merged_modules import merged, merged_mutant
from tests.schedules import schedules

MODULES = file_names, journal_reader, epochs, journal_writer
REAL = merged(MODULES)
Task = Generator[Any, Any, Any]


class Storage:
    """A folder in memory. In place of a piece that was torn or damaged stands None."""

    def __init__(self) -> None:
        self.files: dict[str, list[bytes | None]] = {}
        self.deleted: set[str] = set()  # who has a stream open writes into nothing

    def execute(self, operation: Operation) -> Any:
        match operation:
            case Epochs():
                return {int(name[:8]) for name in self.files}
            case List(epoch):
                return [name for name in self.files if int(name[:8]) == epoch]
            case Get(name):
                if (pieces := self.files.get(name)) is None:
                    return None
                return pieces[: max((place for place, piece in enumerate(pieces, 1) if piece is not None), default=0)]
            case Read(names, tail):
                files = [self.execute(Get(name)) for name in names]
                return [pieces and pieces[-1 if tail else 0 :] for pieces in files]
            case Put(name, data):
                self.files[name] = [data]
            case Append(name, data):
                if name not in self.deleted:
                    self.files.setdefault(name, []).append(data)
            case Delete(name):
                self.files.pop(name, None)
                self.deleted.add(name)
            case Concurrently(operations):
                for each in operations:
                    self.execute(each)
        return None


class Cluster:
    """One epoch: what its log has decided, which all its leaders know."""

    def __init__(self, number: int, state: list[str]) -> None:
        self.number, self.base = number, len(state)
        self.log = list(state)  # of slots 1, 2, ...
        self.told = 0  # everybody may know of so many
        self.begun = False

    def state(self, slot: int) -> bytes:
        return "\n".join(self.log[:slot]).encode()


class World:
    """Everybody takes turns; each operation on the storage is a turn."""

    def __init__(self, seed: int, module: Any = REAL) -> None:
        self.rng = random.Random(seed)
        self.module = module
        self.storage = Storage()
        self.clusters: list[Cluster] = []
        self.tasks: list[tuple[Task, Any]] = []
        self.damaged = ""
        self.time, self.keep = 0, self.rng.choice([0, 0, 3])

    def lead(self, cluster: Cluster) -> Task:
        """A leader. Its predecessors may go on for a while, but decide nothing any more."""
        decided = len(cluster.log)
        term = cluster.term = object()
        journal = self.module.JournalWriter(cluster.number, f"{self.rng.getrandbits(64):x}")
        yield from journal.recover(decided)
        if decided > journal.stored and self.rng.random() < 0.2:
            yield from journal.store_snapshot_instead(decided, cluster.state(decided))
        while True:
            if cluster.term is term and self.rng.random() < 0.6:
                cluster.log.append(f"{cluster.number}/{len(cluster.log) + 1}")
                decided = len(cluster.log)
            if self.rng.random() < 0.2:
                self.time += 1
                self.tasks.append((journal.collect_garbage(self.time, self.keep), None))
            elif self.rng.random() < 0.2:
                yield from journal.write_heartbeat("here", 1, 0.0)
            elif decided > journal.stored:
                last = self.rng.randint(journal.stored + 1, decided)
                yield from journal.store([each.encode() for each in cluster.log[journal.stored : last]])
            else:
                yield Epochs()
            cluster.told = max(cluster.told, journal.stored)

    def follow(self, cluster: Cluster) -> Task:
        """A replica that keeps snapshots."""
        while True:
            if slot := self.rng.randint(cluster.base, len(cluster.log)):
                yield from self.module.write_snapshot(cluster.number, slot, cluster.state(slot))
            for _ in range(self.rng.randint(1, 20)):
                yield Epochs()

    def restore(self) -> Task:
        """Another cluster begins with what is stored."""
        number, stored = yield from self.module.claim_epoch(f"{self.rng.getrandbits(64):x}")
        state: list[str] = []
        if stored is not None:
            state = [*filter(None, stored.state.decode().split("\n")), *map(bytes.decode, stored.batches)]
            assert len(state) == stored.slot + len(stored.batches), "J2: a gap"
        assert all(one.number != number for one in self.clusters), "two epochs have one number"
        if stored is not None:
            parent = next(one for one in self.clusters if one.number == stored.epoch)
            assert state == parent.log[: len(state)], "J2: this is no prefix of the epoch before"
        cluster = Cluster(number, state)
        self.clusters.append(cluster)
        yield from self.module.write_snapshot(number, len(state), cluster.state(len(state)))
        cluster.begun = True
        self.tasks += (self.lead(cluster), None), (self.follow(cluster), None)

    def damage(self) -> None:
        """Damage one file, but not the very end of what was written: that looks as if it was torn.

        What a sign of life speaks of is known to have been there, and may be gone; but not just as somebody reads it.
        """
        if any(task.__name__ == "restore" for task, _ in self.tasks):
            return
        present = self.module.without_superseded([*self.storage.files])
        names = sorted(name for name in present if all(self.storage.files[name]) and "claim" not in name)
        if self.damaged or len(names) < 2:
            return
        name = self.rng.choice(names)
        self.damaged = name
        pieces = self.storage.files[name]
        sign = drive(self.storage, self.module.read_heartbeat(int(name[:8])))
        if name.endswith(".snapshot"):
            pieces[0] = None
        elif name.endswith(".batches") and sign is not None and self._last_in(pieces) <= sign.stored:
            del pieces[self.rng.randrange(len(pieces)) :]
        elif len(pieces) > 1:
            pieces[self.rng.randrange(len(pieces) - 1)] = None

    def _last_in(self, pieces: list[bytes | None]) -> int:
        piece = self.module._decode_batches(pieces[-1])
        return piece.first + len(piece.batches) - 1  # type: ignore[no-any-return]

    def run(self) -> None:
        self.tasks.append((self.restore(), None))
        restores, elects, kills = (self.rng.choice([0.005, 0.05]) for _ in range(3))
        for _ in range(self.rng.randint(20, 250)):
            if self.rng.random() < 0.01:
                self.damage()
            if not self.tasks or self.rng.random() < restores:
                self.tasks.append((self.restore(), None))
            if self.rng.random() < elects and (begun := [cluster for cluster in self.clusters if cluster.begun]):
                self.tasks.append((self.lead(self.rng.choice(begun)), None))
            task, answer = self.tasks.pop(self.rng.randrange(len(self.tasks)))
            try:
                operation = task.send(answer)
            except (StopIteration, self.module.Moved):
                continue
            except self.module.JournalIncomplete:
                if not self.damaged:
                    raise AssertionError("J1: something is missing, though nothing was damaged") from None
                continue
            if self.rng.random() < kills:  # killed; what it had begun may have been done, or half of it
                if isinstance(operation, Append) and self.rng.random() < 0.5:
                    self.storage.execute(msgspec.structs.replace(operation, data=None))
                elif self.rng.random() < 0.5:
                    self.storage.execute(operation)
                continue
            self.tasks.append((task, self.storage.execute(operation)))
        for before in self.clusters:
            for after in self.clusters:
                if after.number > before.number:
                    begins = after.log[: after.base]
                    assert begins[: before.told] == before.log[: before.told], (
                        f"J1: {before.number} has told {before.told} slots, and {after.number} began with {after.base}"
                    )


@pytest.mark.slow
def test_nothing_that_was_told_is_lost() -> None:
    for seed in schedules(1_000):
        World(seed).run()


def drive(storage: Storage, task: Task) -> Any:
    answer = None
    while True:
        try:
            answer = storage.execute(task.send(answer))
        except StopIteration as end:
            return end.value


def late_addition(module: Any) -> None:
    """A deposed leader tells of a slot that its successor has not stored yet, and then all die."""
    storage = Storage()
    drive(storage, module.write_snapshot(1, 0, b""))
    old, new = module.JournalWriter(1, "old"), module.JournalWriter(1, "new")
    drive(storage, old.recover(0))
    drive(storage, old.store([b"1"]))
    drive(storage, new.recover(4))
    for slot in (2, 3):
        drive(storage, new.store([str(slot).encode()]))
        drive(storage, module.write_snapshot(1, slot, b"all"))
    drive(storage, old.store([b"2", b"3", b"4"]))
    drive(storage, new.collect_garbage())
    _, stored = drive(storage, module.claim_epoch("next"))
    assert stored.slot + len(stored.batches) == 4, "J1: slot 4 was told"


def late_garbage_collection(module: Any) -> None:
    """A deposed leader starts its journal after its successor has, and collects garbage."""
    storage = Storage()
    drive(storage, module.write_snapshot(1, 0, b""))
    old, new = module.JournalWriter(1, "old"), module.JournalWriter(1, "new")
    drive(storage, new.recover(1))
    drive(storage, new.store([b"1"]))
    drive(storage, new.store([b"2"]))
    drive(storage, old.recover(1))
    for slot in (2, 3):
        drive(storage, module.write_snapshot(1, slot, b"all"))
    drive(storage, old.collect_garbage())
    drive(storage, new.store([b"3", b"4"]))
    _, stored = drive(storage, module.claim_epoch("next"))
    assert stored.slot + len(stored.batches) == 4, "J1: slot 4 was acknowledged"


def damaged_snapshot(module: Any) -> None:
    """The newest snapshot is damaged, after what it covers was deleted."""
    storage, journal = Storage(), module.JournalWriter(1, "a")
    drive(storage, module.write_snapshot(1, 0, b""))
    drive(storage, journal.recover(0))
    for slot in (1, 2, 3):
        drive(storage, journal.store([b"a batch"]))
        drive(storage, module.write_snapshot(1, slot, b"all"))
        drive(storage, journal.collect_garbage())
    storage.files[module.snapshot_name(1, 3)] = [None]
    try:
        _, stored = drive(storage, module.claim_epoch("next"))
    except module.JournalIncomplete:
        raise AssertionError("J1: one damaged file is enough to lose what was acknowledged") from None
    assert stored.slot + len(stored.batches) == 3


def damaged_only_copy(module: Any) -> None:
    """A leader has stored a snapshot instead of batches, and that snapshot is damaged."""
    storage, journal = Storage(), module.JournalWriter(1, "a")
    drive(storage, module.write_snapshot(1, 0, b""))
    drive(storage, journal.recover(3))
    drive(storage, journal.store_snapshot_instead(3, b"all"))
    storage.files[module.snapshot_name(1, 3)] = [None]
    with suppress(module.JournalIncomplete):
        drive(storage, module.claim_epoch("next"))
        raise AssertionError("J1: slots 1 to 3 were rolled back silently")


def begun() -> tuple[Storage, journal_writer.JournalWriter]:
    """An epoch that has stored two slots, and given a sign of life."""
    storage, journal = Storage(), journal_writer.JournalWriter(1, "a")
    assert drive(storage, epochs.claim_epoch("a")) == (1, None)
    drive(storage, journal_writer.write_snapshot(1, 0, b"first"))
    drive(storage, journal.recover(0))
    drive(storage, journal.store([b"1", b"2"]))
    drive(storage, journal.write_heartbeat("here", 1, 0.0))
    return storage, journal


def test_each_state_can_be_had_again_as_long_as_it_is_kept() -> None:
    """The state after a slot, and its time, is its number."""
    for seed in schedules(20):
        rng, storage, now = random.Random(seed), Storage(), 0
        keep, ends = rng.randint(1, 20), [0]
        for number in (1, 2, 3):
            epoch, stored = drive(storage, epochs.claim_epoch("a", Claim(now)))
            assert (epoch, 0 if stored is None else int(stored.state) + len(stored.batches)) == (number, ends[-1])
            drive(storage, journal_writer.write_snapshot(number, 0, b"%d" % now))
            drive(storage, epochs.delete_epochs_before(number, now - keep))
            journal = journal_writer.JournalWriter(number, "a")
            drive(storage, journal.recover(0))
            for slot in range(1, rng.randint(2, 30)):
                now += 1
                drive(storage, journal.store([b"%d" % now]))
                if rng.random() < 0.3:
                    drive(storage, journal_writer.write_snapshot(number, slot, b"%d" % now))
                if rng.random() < 0.3:
                    drive(storage, journal.collect_garbage(now, keep))
            ends.append(now)
            for time in rng.sample(range(now + 1), min(now, 10)):
                try:
                    then = drive(storage, journal_reader.read_state_at(time, int))
                except JournalIncomplete:
                    then = None
                assert time < now - keep if then is None else int(then.state) + len(then.batches) == time


@pytest.mark.parametrize(
    ("lost", "told"), [("batches", "slots 1 to 2 of epoch 1 are missing"), ("snapshot", "all snapshots of epoch 1")]
)
def test_deleted_files_are_missed(lost: str, told: str) -> None:
    storage, _ = begun()
    storage.files = {name: pieces for name, pieces in storage.files.items() if not name.endswith(lost)}
    there = {*storage.files}
    with pytest.raises(JournalIncomplete, match=told):
        drive(storage, epochs.claim_epoch("b"))
    assert {*storage.files} == there, "it takes its claim back"


def test_what_was_stopped_does_not_come_back() -> None:
    storage, journal = begun()
    stopping = epochs.end_journal(1)
    answer = None
    while not isinstance(operation := stopping.send(answer), Concurrently):  # it is killed before it deletes anything
        answer = storage.execute(operation)
    assert drive(storage, epochs.claim_epoch("b")) == (3, None)
    with pytest.raises(Moved):
        drive(storage, journal.write_heartbeat("here", 1, 0.0))


def test_who_was_cut_off_stops_nothing_that_another_cluster_has() -> None:
    storage, _ = begun()
    number, stored = drive(storage, epochs.claim_epoch("b"))
    drive(storage, journal_writer.write_snapshot(number, 0, stored.state))
    drive(storage, epochs.end_journal(1))
    assert drive(storage, epochs.claim_epoch("c"))[1].epoch == number


def test_what_a_deposed_leader_adds_stays_until_its_successor_has_it() -> None:
    late_addition(REAL)


def test_a_deposed_leader_does_not_delete_the_stream_of_its_successor() -> None:
    late_garbage_collection(REAL)


@pytest.mark.sampled
@pytest.mark.parametrize(("keep", "max_snapshots"), [(0, 3), (400, 4 + journal_writer.CHECKPOINTS_PER_RETENTION + 1)])
def test_frequent_snapshots_do_not_accumulate(keep: int, max_snapshots: int) -> None:
    storage, journal = Storage(), journal_writer.JournalWriter(1, "a")
    drive(storage, epochs.claim_epoch("a"))
    drive(storage, journal_writer.write_snapshot(1, 0, b"0"))
    drive(storage, journal.recover(0))
    for now in range(1, 601):
        drive(storage, journal.store([b"%d" % now]))
        drive(storage, journal_writer.write_snapshot(1, now, b"%d" % now))
        drive(storage, journal.collect_garbage(now, keep))
        assert sum(name.endswith(".snapshot") for name in storage.files) <= max_snapshots
    assert sum(name.endswith(".batches") for name in storage.files) <= 1 + keep * 1.25
    for time in range(600 - keep, 601, 20):
        then = drive(storage, journal_reader.read_state_at(time, int))
        assert int(then.state) + len(then.batches) == time


def test_a_new_leader_resumes_before_a_gap() -> None:
    storage, journal = begun()
    drive(storage, journal.collect_garbage())
    drive(storage, journal.store([b"3"]))
    del storage.files[min(name for name in storage.files if name.endswith(".batches"))]
    successor = journal_writer.JournalWriter(1, "b")
    drive(storage, successor.recover(3))
    assert successor.stored == 0


def test_one_damaged_snapshot_is_no_loss() -> None:
    damaged_snapshot(REAL)


def test_a_damaged_snapshot_that_no_batches_replace_is_refused() -> None:
    damaged_only_copy(REAL)


MISTAKES = read_patches(Path(__file__).with_name("journal.diff"))


@pytest.mark.sampled
@pytest.mark.parametrize("mistake", MISTAKES, ids=lambda mistake: mistake.name)
def test_a_mistake_in_the_order_is_caught(mistake: Patch) -> None:
    module = merged_mutant(MODULES, mistake.name, mistake.edits)
    with pytest.raises(AssertionError, match=mistake.told_by):
        attack(module)


def attack(module: Any) -> None:
    late_addition(module)
    late_garbage_collection(module)
    damaged_snapshot(module)
    damaged_only_copy(module)
    for seed in count():
        World(seed, module).run()
