"""The real journal and `Folder` on a disk that loses what was not synced, with a fault at every system call."""

from __future__ import annotations

import ast
import errno
import inspect
import os
import random
from collections.abc import Callable, Iterator
from functools import cache, partial
from itertools import count
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from rayrdma.framework.storage import epochs, journal_reader, journal_writer
from rayrdma.framework.storage import folder as storage_folder
from rayrdma.framework.storage.file_names import provisional_marker_name
from rayrdma.framework.storage.files import StorageProblem, run_storage_steps
from rayrdma.framework.storage.journal import StoredState
from rayrdma.framework.storage.operations import Epochs, Get, Put
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.testing.world.volatile_disk import ALLOCATING, SYNCS, Killed, Survives, VolatileDisk, os_error
from tests.merged_modules import merged, merged_mutant
from tests.schedules import schedules

JOURNAL_MODULES = journal_reader, epochs, journal_writer
ACTOR, BACKUPS = Path("/storage/actor"), Path("/backups")
SCENARIOS = {
    "calls": "restore call call heartbeat call fail_over call call heartbeat fail_over call",
    "snapshots": "restore call snapshot collect call snapshot collect call snapshot collect jump call collect call",
    "unsynced snapshots": "restore call collect call interrupted_snapshot call interrupted_snapshot collect call",
    "restores": "restore call restore call abandoned_restore call restore call",
    "stop": "restore call stop restore call",
    "backups": "restore call back_up call back_up",
    "abandoned move": "abandoned_move reset restore call reset restore call",
}
STEPS_CHECKED_AFTER_FAULT = 3
SYNC_CALLS = "os.fsync", "os.fdatasync", "_sync_directory", "Sync"


def power_losses(rng: random.Random) -> list[Survives]:
    """Return ways to lose power: nothing unsynced survives, only deletions do, or a random part does."""
    return [lambda _: False, lambda change: change == "unlink", lambda _: rng.random() < 0.7]


class Actor:
    """Uses the journal as a stored actor does, recovers from faults, and remembers what it has acknowledged.

    Args:
        journal, folder: the globals of `JOURNAL_MODULES` and of `storage_folder`, or of their mutants.
    """

    def __init__(self, journal: dict[str, Any], folder: dict[str, Any], keep: float = 0, seed: int = 0) -> None:
        self.disk = VolatileDisk()
        self.errors: list[str] = []
        self.on_failure: Callable[[], None] = lambda: None
        self._epochs, self._globals, self._keep = SimpleNamespace(**journal), folder, keep
        self._rng, self._numbers = random.Random(seed), count(1)
        self._log: list[bytes] = []
        self._acknowledged = self._epoch = self._time = 0
        self._leader: tuple[Any, Any] | None = None
        self._stopping = self._may_be_fenced = False
        self._backups: list[list[bytes] | None] = [None]  # what the backup file may hold

    def play(self, scenario: str) -> Iterator[None]:
        """Run a scenario, and yield after each step."""
        with patch.dict(self._globals, os=self.disk, PREALLOCATE_BYTES=100):
            try:
                for step in SCENARIOS[scenario].split():
                    getattr(self, step)()
                    yield
            finally:
                self.disk.close_all()

    def check_power_loss(self) -> None:
        """Check what the next cluster would find if the power were lost now."""
        try:
            for survives in power_losses(self._rng):
                self._globals["os"] = self.disk.after_power_loss(survives)
                files = self._folder()
                try:
                    stored = run_storage_steps(
                        files, self._epochs.read_latest_state(sorted(files.execute(Epochs()), reverse=True))
                    )
                except EnvironmentProblem as error:
                    raise AssertionError(f"J1: the actor cannot be opened: {error}") from None
                self._check(stored)
                assert self._folder(BACKUPS).execute(Get("backup")) in self._backups, "J1: a backup is lost"
        finally:
            self._globals["os"] = self.disk

    def _check(self, stored: StoredState | None) -> list[bytes]:
        log = [] if stored is None else [*stored.state.split(), *stored.batches]
        assert log == self._log[: len(log)], "J2: this is no prefix of the log, or a stopped actor is back"
        assert len(log) >= self._acknowledged or (self._stopping and stored is None), "J1: a call is lost"
        return log

    def _folder(self, path: Path = ACTOR) -> Any:
        return self._globals["Folder"](path)

    def _attempt(self, action: Callable[[], object], leader: bool = False) -> bool:
        """Run an action of the leader or of another process, and return whether it has succeeded."""
        try:
            action()
        except Killed:
            self._may_be_fenced = True  # a dead process cannot withdraw its claim
            if leader:
                self.disk.close_all()
        except StorageProblem as error:
            self.errors.append(str(error))
        else:
            return True
        self.disk.dead = False
        self.on_failure()
        if leader:
            self._leader = None
        return False

    def _retry(self, action: Callable[[], object], leader: bool = False) -> None:
        assert self._attempt(action, leader) or self._attempt(action, leader), "it does not recover"

    def _lead(self, decided: int) -> tuple[Any, Any]:
        if self._leader is None:
            self._leader = files, journal = (
                self._folder(),
                self._epochs.JournalWriter(self._epoch, f"n{next(self._numbers)}"),
            )
            run_storage_steps(files, journal.recover(decided))
        return self._leader

    def _start_epoch(self, files: Any, nonce: str) -> tuple[int, list[bytes]]:
        epoch, stored = run_storage_steps(files, self._epochs.claim_epoch(nonce))
        log = self._check(stored)
        try:
            run_storage_steps(files, self._epochs.write_snapshot(epoch, len(log), b" ".join(log)))
        except StorageProblem:
            run_storage_steps(files, self._epochs.withdraw_claim(epoch, nonce))
            raise
        return epoch, log

    def _decide(self) -> None:
        self._log.append(b"call-%d" % next(self._numbers))

    # The steps

    def restore(self) -> None:
        def start() -> None:
            self._epoch, self._log = self._start_epoch(self._folder(), f"n{next(self._numbers)}")

        self.fail_over()
        self._retry(start)
        self._acknowledged = len(self._log)  # readers may see all of it
        self._attempt(lambda: run_storage_steps(self._folder(), self._epochs.delete_epochs_before(self._epoch - 1)))

    def abandoned_move(self) -> None:
        """Release 0.2.0 leaves an outdated state, which no reader may see (K10)."""

        def move() -> None:
            run = partial(run_storage_steps, self._folder())
            epoch, _ = run(self._epochs.claim_epoch(f"n{next(self._numbers)}"))
            self._folder().execute(Put(provisional_marker_name(epoch), b""))
            run(self._epochs.write_snapshot(epoch, 0, b"outdated"))

        self._attempt(move)

    def reset(self) -> None:
        """The actor's pool is restored. It may delete a provisional epoch, but not a published one."""
        self._attempt(lambda: run_storage_steps(self._folder(), self._epochs.reset_journal(f"n{next(self._numbers)}")))

    def abandoned_restore(self) -> None:
        """Another cluster starts a restore that fails at the end, if not earlier. The owner continues."""
        files, started = self._folder(), []
        self._may_be_fenced = False
        if self._attempt(lambda: started.append(self._start_epoch(files, "other")[0])):
            self._retry(lambda: run_storage_steps(files, self._epochs.withdraw_claim(started[0], "other")))
        try:
            self._retry(lambda: run_storage_steps(files, self._lead(len(self._log))[1].check_ownership()), leader=True)
        except self._epochs.Moved:
            assert self._may_be_fenced, "a failed restore has fenced the owner"
            self.restore()

    def fail_over(self) -> None:
        self.disk.close_all()
        self._leader = None

    def call(self, jump: bool = False) -> None:
        terms = iter((len(self._log), len(self._log) + 1))  # a successor finds the call in the log

        def store() -> None:
            files, journal = self._lead(next(terms))
            if journal.stored < len(self._log):
                state, missing = b" ".join(self._log), self._log[journal.stored :]
                run_storage_steps(
                    files, journal.store_snapshot_instead(len(self._log), state) if jump else journal.store(missing)
                )

        self._decide()
        self._retry(store, leader=True)
        self._acknowledged = len(self._log)

    def jump(self) -> None:
        self.call(jump=True)

    def heartbeat(self) -> None:
        def sign() -> None:
            files, journal = self._lead(len(self._log))
            run_storage_steps(files, journal.write_heartbeat("host", 1, 0.0))

        self._retry(sign, leader=True)

    def snapshot(self) -> None:
        steps = self._epochs.write_snapshot(self._epoch, len(self._log), b" ".join(self._log))
        self._attempt(lambda: run_storage_steps(self._folder(), steps))

    def interrupted_snapshot(self) -> None:
        """A follower dies when its snapshot is visible, but not yet durable."""
        before, calls = self.disk.before, []

        def die_after_rename(call: str) -> None:
            if "rename" in calls:
                self.disk.dead = True
                raise Killed
            before(call)
            calls.append(call)

        with patch.object(self.disk, "before", die_after_rename):
            self.snapshot()

    def collect(self) -> None:
        self._time += 2
        self._retry(lambda: self._lead(len(self._log)), leader=True)
        steps = self._lead(len(self._log))[1].collect_garbage(self._time, self._keep)
        self._attempt(lambda: run_storage_steps(self._folder(), steps))

    def stop(self) -> None:
        self._stopping = True
        self._retry(lambda: run_storage_steps(self._folder(), self._epochs.end_journal(self._epoch)))
        self._stopping, self._log, self._acknowledged = False, [], 0

    def back_up(self) -> None:
        content = b" ".join(self._log)
        self._backups.append([content])
        self._retry(lambda: self._folder(BACKUPS).execute(Put("backup", content)))
        self._backups = [[content]]


NewActor = Callable[[], Actor]
REAL = vars(merged(JOURNAL_MODULES)), vars(storage_folder)


def lose_power_at_every_call(new_actor: NewActor, scenario: str) -> list[str]:
    """Return the calls that the scenario makes."""
    actor, calls = new_actor(), []

    def before(call: str) -> None:
        calls.append(call)
        actor.check_power_loss()

    actor.disk.before = before
    for _ in actor.play(scenario):
        actor.check_power_loss()
    assert not actor.errors
    return calls


@cache
def calls_of(scenario: str, keep: float) -> list[str]:
    actor, calls = Actor(*REAL, keep), []
    actor.disk.before = calls.append
    list(actor.play(scenario))
    return calls


class Fault:
    """Starts at one call, and lasts until the process has noticed it."""

    calls: tuple[str, ...] | None = None  # those at which it can start; None: all
    error = ""

    def __init__(self, disk: VolatileDisk, start: int) -> None:
        self.started = self.over = False
        self._disk, self._start, self._position = disk, start, count()

    def before(self, call: str) -> None:
        first = next(self._position) == self._start
        self.started |= first
        if self.started and not self.over:
            self.strike(call, first)

    def end(self) -> None:
        self.over = self.started

    def strike(self, call: str, first: bool) -> None:
        raise NotImplementedError


class Death(Fault):
    """The process dies, and the page cache stays."""

    def strike(self, call: str, first: bool) -> None:
        self._disk.dead = True
        raise Killed


class FailedSync(Fault):
    calls, error = SYNCS, os.strerror(errno.EIO)

    def strike(self, call: str, first: bool) -> None:
        if first:
            raise os_error(errno.EIO)


class FailedSyncThenDeath(Death):
    """The process dies before it can remove the data that is cached but will never be written."""

    calls, error = SYNCS, os.strerror(errno.EIO)

    def strike(self, call: str, first: bool) -> None:
        if first:
            raise os_error(errno.EIO)
        super().strike(call, first)


class FullDisk(Fault):
    calls, error = ALLOCATING, os.strerror(errno.ENOSPC)

    def strike(self, call: str, first: bool) -> None:
        if call in ALLOCATING:
            raise os_error(errno.ENOSPC)


def inject_at_every_call(new_actor: NewActor, scenario: str, kind: type[Fault], keep: float = 0) -> None:
    for position, call in enumerate(calls_of(scenario, keep)):
        if kind.calls is not None and call not in kind.calls:
            continue
        actor, steps_after = new_actor(), 0
        fault = kind(actor.disk, position)
        actor.disk.before, actor.on_failure = fault.before, fault.end
        try:
            for _ in actor.play(scenario):
                steps_after += fault.started
                if 0 < steps_after <= STEPS_CHECKED_AFTER_FAULT:
                    actor.check_power_loss()
            with patch.dict(actor._globals):
                actor.check_power_loss()
        except AssertionError as error:
            raise AssertionError(f"{error} ({kind.__name__} at call {position}, {call})") from error
        if kind in (FailedSync, FullDisk):
            assert actor.errors in [[f"storage at {path} failed: {kind.error}"] for path in (ACTOR, BACKUPS)]


CASES = [*((scenario, 0) for scenario in SCENARIOS), ("snapshots", 1)]


@pytest.mark.sampled
@pytest.mark.parametrize(("scenario", "keep"), CASES)
def test_a_power_loss_at_any_call_loses_nothing(scenario: str, keep: float) -> None:
    for seed in schedules(2):
        assert set(SYNCS) <= set(lose_power_at_every_call(partial(Actor, *REAL, keep, seed), scenario))


@pytest.mark.sampled
@pytest.mark.parametrize("fault", [Death, FailedSync, FailedSyncThenDeath, FullDisk])
@pytest.mark.parametrize(("scenario", "keep"), CASES)
def test_a_fault_at_any_call_and_a_later_power_loss_lose_nothing(
    scenario: str, keep: float, fault: type[Fault]
) -> None:
    for seed in schedules(1):
        inject_at_every_call(partial(Actor, *REAL, keep, seed), scenario, fault, keep)


def without_each_sync(module: ModuleType) -> Iterator[Any]:
    """Yield, for every statement of a module that syncs, the edit that removes it."""
    source = inspect.getsource(module)
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Expr):
            call = node.value.value if isinstance(node.value, ast.Yield) else node.value
            if isinstance(call, ast.Call) and ast.unparse(call.func) in SYNC_CALLS:
                lines = source.splitlines()
                lines[node.lineno - 1 : node.end_lineno] = [" " * node.col_offset + "pass"]
                name = f"{module.__name__.rpartition('.')[2]}:{node.lineno} {ast.unparse(call)}"
                yield pytest.param(module, source, "\n".join(lines), id=name)


SYNC_MUTANTS = [mutant for module in (storage_folder, *JOURNAL_MODULES) for mutant in without_each_sync(module)]
OTHER_MUTANTS = [
    pytest.param(epochs, "now) if stored is None", "now) if True", id="K10: a reset deletes a published epoch"),
    pytest.param(journal_writer, "min(last, max(slot, durable))", "last", id="K7: inherited batches are not rewritten"),
    pytest.param(storage_folder, " or directory not in self._durable", "", id="K7: an inherited directory is trusted"),
]


def test_every_sync_has_a_mutant() -> None:
    calls = [
        node
        for module in (storage_folder, *JOURNAL_MODULES)
        for node in ast.walk(ast.parse(inspect.getsource(module)))
        if isinstance(node, ast.Call) and "sync" in ast.unparse(node.func).lower()
    ]
    assert len(SYNC_MUTANTS) == len(calls) > 0


@pytest.mark.sampled
@pytest.mark.parametrize(("module", "old", "new"), [*SYNC_MUTANTS, *OTHER_MUTANTS])
def test_a_missing_sync_is_caught(module: ModuleType, old: str, new: str) -> None:
    if module is storage_folder:
        new_actor = partial(Actor, REAL[0], mutate(module, "unsynced", [(old, new)], {}))
    else:
        new_actor = partial(Actor, vars(merged_mutant(JOURNAL_MODULES, "unsynced", [(old, new)])), REAL[1])
    with pytest.raises(AssertionError, match=r"^J[12]"):
        search(new_actor)


def search(new_actor: NewActor) -> None:
    for scenario in SCENARIOS:
        lose_power_at_every_call(new_actor, scenario)
    for scenario in SCENARIOS:
        inject_at_every_call(new_actor, scenario, Death)
