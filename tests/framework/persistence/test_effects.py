"""Restores, upgrades and pools neither repeat nor skip an effect silently. Each effect is a line in a file."""

import asyncio
import contextlib
import ctypes
import gc
import hashlib
import logging
import os
import platform
import socket
import sqlite3
import subprocess
import tempfile
import threading
import time
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest.mock import DEFAULT, patch

import numpy as np
import pytest
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.persistence import backups, replay
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.testing import SimulatedCluster
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

SHARED = {"count": 0}
ITEMS = 8
MIGRATION_EFFECTS = "file", "caught", "process", "database", "socket", "descriptor", "thread", "compiled"


def write(path, line):
    with open(path, "a") as file:
        print(line, file=file)


write_in_step = rayrdma.step(write)


@rayrdma.step
async def write_in_async_step(path, line):
    write(path, line)


@pytest.fixture
def path(tmp_path):
    (path := tmp_path / "effects").touch()
    return path


def lines(path):
    return path.read_text().splitlines()


def create(cls, path, name="actor", **options):
    return rayrdma.replicated(cls).options(name=name, **options).remote(str(path))


class Writer:
    def __init__(self, path):
        self.path, self.written = path, 0

    def write(self):
        write(self.path, self.written)
        self.written += 1

    def by_messages(self, after):
        for number in range(ITEMS):
            rayrdma.send(self.write, after=after * number)

    def by_calls(self, other):
        for _ in range(ITEMS):
            other.write.remote()

    def change_global(self):
        SHARED["count"] += 1

    def keep_generator(self):
        self.kept = (each for each in ())

    def write_and_call(self, other):
        self.write()
        other.change_global()

    def hang(self):
        time.sleep(30)

    def count(self):
        return self.written, SHARED["count"]


class Looping(Writer):
    def by_task(self):
        self.task = asyncio.create_task(self.work())

    async def work(self):
        for _ in range(ITEMS):
            await asyncio.sleep(0.02)
            self.write()


def repeats_after_a_restart(path, how, sync_s, lines_before, pause_s):
    with SimulatedCluster() as cluster:
        actor = create(Looping, path) if how == "task" else create(Writer, path, pool="pool" if "pool" in how else None)
        sender = create(Writer, path, "sender") if how == "calls" else None
        cluster.advance(3)
        cluster._world.disk.slow(sync_s)
        if sender is not None:
            sender.by_calls(actor)
        else:
            actor.by_task() if how == "task" else actor.by_messages(0.02 * ("timers" in how))
        while len(lines(path)) < lines_before:
            cluster.advance(0.01)
        cluster.advance(pause_s)
        cluster._world.disk.slow(0)
        cluster.restart()
        cluster.advance(3)
        assert actor.count()[0] == ITEMS
    return len(lines(path)) - ITEMS


SOURCES = [
    "task",
    *(pytest.param(how, marks=pytest.mark.slow) for how in ("timers", "messages", "pool timers", "calls")),
]


@pytest.mark.parametrize("how", SOURCES)
def test_io_that_no_caller_waits_for_is_stored_at_once(path, how):
    assert repeats_after_a_restart(path, how, 0, ITEMS, 0.05) == 0


@pytest.mark.parametrize("how", SOURCES)
def test_a_slow_storage_lets_a_restore_repeat_only_the_io_in_flight(path, how):
    assert repeats_after_a_restart(path, how, 0.2, ITEMS - 2, 0.001) <= 1


def have_effect(how, path):
    if how == "file":
        write(f"{path}.new", "migrated")
    elif how == "caught":
        with contextlib.suppress(BaseException):
            write(path, "migrated")
    elif how == "process":
        subprocess.check_call(["sh", "-c", 'echo migrated >> "$0"', path])
    elif how == "database":
        sqlite3.connect(path)
    elif how == "socket":
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(path)
    elif how == "descriptor":
        os.write(int(Path(path).with_name("descriptor").read_text()), b"migrated")
    elif how == "thread":
        with ThreadPoolExecutor(1) as pool:
            pool.submit(write, path, "migrated")
    elif how == "compiled":
        ctypes.CDLL(None).truncate(path.encode(), 1)


class Migrating(Looping):
    @classmethod
    def convert(cls, old):
        new = cls.__new__(cls)
        vars(new).update(old)
        how = Path(old["path"]).with_name("how").read_text()
        if how != "pure":
            have_effect(how, new.path)
        else:
            import colorsys  # noqa: F401

            print("migrating", uuid.uuid4(), time.time())
            logging.getLogger(__name__).warning("migrating")
            with tempfile.TemporaryFile() as file, tempfile.NamedTemporaryFile() as named:
                file.write(b"a")
                named.write(b"a")
            assert all((id(new), os.listdir(Path(new.path).parent), Path(new.path).exists()))
            assert all((dict(os.environ), platform.python_version(), socket.gethostname(), threading.Event()))
            assert np.fromfile(Path(new.path).with_name("how"), "u1").size == len(how)
            new.written = len(how)
        return new

    migrate = convert


class Pooled(Writer):
    migrate = vars(Migrating)["migrate"]


@pytest.mark.slow
@pytest.mark.parametrize("form", ["idle", "waiting", "pool"])
def test_a_migration_may_read_a_file_but_have_no_effect(path, form):
    with SimulatedCluster() as cluster, path.open("a") as file:
        path.with_name("descriptor").write_text(str(file.fileno()))
        actor = create(Writer, path, pool="pool") if form == "pool" else create(Waiting, path)
        new_class = Pooled if form == "pool" else MigratingWaiter
        if form == "waiting":
            actor.start("nothing")
        for how in MIGRATION_EFFECTS if form == "idle" else ("caught", "descriptor"):
            path.with_name("how").write_text(how)
            with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, because migrate .*; do that in a"):
                actor.upgrade(new_class, let_finish=form == "waiting")
        path.with_name("how").write_text("pure")
        actor.upgrade(new_class)
        cluster.restart()
        assert (actor.count()[0], lines(path), path.with_suffix(".new").exists()) == (4, [], False)


class Waiting(Writer):
    def start(self, how):
        self.task = asyncio.create_task(self.forever() if how == "periodic" else self.wait(how))

    async def wait(self, how):
        try:
            await asyncio.sleep(1e5)
        finally:
            if how == "step":
                write_in_step(self.path, "cleaned")
            elif how == "async step":
                await write_in_async_step(self.path, "cleaned")
            elif how == "direct":
                write(self.path, "cleaned")

    async def wait_with(self, how, function):
        await self.wait(how)

    async def wait_with_hasher(self):
        await asyncio.sleep(0.1)  # it cannot run again
        hasher = hashlib.sha256()  # nor can its frame be copied
        await self.wait("async step")
        return hasher.digest()

    async def forever(self):
        try:
            while True:
                await asyncio.sleep(1e5)
        finally:
            write_in_step(self.path, "cleaned")


class MigratingWaiter(Waiting):
    migrate = vars(Migrating)["migrate"]


def lose_power_during(cluster, call, afterwards):
    def wait():
        with contextlib.suppress(ActorDiedError, rayrdma.RayrdmaError):
            call()

    def restart():
        cluster.advance(2)
        cluster._world.lose_power()
        cluster._world.kernel.sleep(30)
        cluster._world.start_cluster()
        afterwards()

    cluster.run(wait, restart)


def with_another_python():
    return patch.multiple(replay, PYTHON_VERSION="3.10", forbid_pickled_code=DEFAULT, _check_only_own_code=DEFAULT)


@pytest.mark.parametrize("how", ["step", "async step", "direct"])
def test_a_restore_with_another_python_leaves_the_cleanup_to_the_leader(path, how):
    def restore():
        with with_another_python():
            actor.count()

    with SimulatedCluster() as cluster:
        actor = create(Waiting, path)
        lose_power_during(cluster, partial(actor.wait, how), restore)
        cluster.advance(2)
        assert lines(path) == ["cleaned"]
    path.unlink()
    cluster = actor = None
    gc.collect()  # the lost replicas still have the call, whose cleanup must not open the file again
    assert not path.exists()


@pytest.mark.parametrize("how", ["step", "direct", "blocked"])
def test_it_is_refused_if_no_leader_can_load_that_call(path, how):
    def restore():
        with with_another_python(), pytest.raises(rayrdma.RayrdmaError, match=r"the cleanup .* drop-coroutines actor"):
            actor.count()
        assert lines(path) == []

    with SimulatedCluster() as cluster:
        actor = create(Waiting, path)
        call = actor.wait_with_hasher if how == "blocked" else partial(actor.wait_with, how, lambda: None)
        lose_power_during(cluster, call, restore)
        actor.count()
        cluster.advance(2)
        assert lines(path) == ["cleaned"]


@pytest.mark.parametrize(
    ("how", "problem"),
    [
        ("step", "a call of Waiting.wait raised"),
        ("periodic", "the background task forever raised"),
        ("async step", "a call of Waiting.wait has waited"),
        ("nothing", ""),
    ],
)
def test_cleanup_that_ends_early_without_a_leader_is_reported(path, caplog, how, problem):
    def drop():
        backups.drop_coroutines(*cluster._replicas.storage_paths, "actor")

    with SimulatedCluster() as cluster:
        actor = create(Waiting, path)
        lose_power_during(cluster, partial(actor.start if how == "periodic" else actor.wait, how), drop)
    reported = {text.partition("by hand: ")[2] for text in caplog.messages if "has ended early" in text}
    assert [text[: len(problem)] for text in reported] == [problem] * bool(problem)


def test_a_refused_transaction_says_whether_it_has_done_io(path):
    with SimulatedCluster():
        a, b = (create(Writer, path, name, pool="pool") for name in "ab")
        for refused in b.change_global, b.keep_generator:
            for first in a.write, a.count:
                with pytest.raises(rayrdma.UsageError) as refusal:
                    rayrdma.transaction((first,), (refused,))
                assert str(refusal.value).count("except for its I/O") == (first == a.write)
        with pytest.raises(rayrdma.UsageError, match=r"SHARED.*except for its I/O"):
            a.write_and_call(b)
        assert (a.count(), len(lines(path))) == ((0, 0), 3)


@pytest.mark.slow
def test_a_transaction_that_moves_a_member_out_is_not_run_again(path):
    with SimulatedCluster():
        a, b = (create(Writer, path, name, pool="pool") for name in "ab")
        with pytest.raises(rayrdma.UsageError) as refusal:
            rayrdma.transaction((a.write,), (b.hang,))
        assert (a.count()[0], len(lines(path))) == (0, 1)
        assert refusal.match(r"'b' is not in the pool .* \(hang did not return within .* its I/O until then")


class Leaving(Writer):
    def __ray_shutdown__(self):
        SHARED["count"] += 1
        write(self.path, "left")


class LeavingLater(Writer):
    async def __ray_shutdown__(self):
        async def leave():
            await asyncio.sleep(0)
            SHARED["count"] += 1
            return "left"

        write(self.path, *await asyncio.gather(leave()))


@pytest.mark.parametrize("cls", [Leaving, LeavingLater])
def test_a_pooled_finalizer_leaves_the_globals_of_other_members(path, caplog, cls):
    with SimulatedCluster(), patch.dict(SHARED):
        leaving, staying = (create(cls, path, name, pool="pool") for name in "ab")
        leaving.stop(delete=True)
        assert (staying.count(), lines(path)) == ((0, 0), ["left"])
    assert f"a change by {cls.__name__}.__ray_shutdown__ was undone, because it changes" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant", read_patches(Path(__file__).with_name("effects.diff")), ids=lambda each: each.told_by
)
def test_a_mutant_is_caught(mutant, path, caplog, monkeypatch):
    reports_cleanup = test_cleanup_that_ends_early_without_a_leader_is_reported
    test, *args = {
        "unstored_tick": (test_io_that_no_caller_waits_for_is_stored_at_once, "task"),
        "piled_ticks": (test_a_slow_storage_lets_a_restore_repeat_only_the_io_in_flight, "task"),
        "migration": (test_a_migration_may_read_a_file_but_have_no_effect, "idle"),
        "pooled_migration": (test_a_migration_may_read_a_file_but_have_no_effect, "pool"),
        "failed_cleanup": (reports_cleanup, caplog, "step", "a call of Waiting.wait raised"),
        "waiting_cleanup": (reports_cleanup, caplog, "async step", "a call of Waiting.wait has waited"),
        "cut_cleanup": (test_it_is_refused_if_no_leader_can_load_that_call, "step"),
        "unguarded_cleanup": (test_it_is_refused_if_no_leader_can_load_that_call, "direct"),
        "evicted_cleanup": (test_it_is_refused_if_no_leader_can_load_that_call, "blocked"),
        "opened_file": (test_a_migration_may_read_a_file_but_have_no_effect, "idle"),
        "refused_commit": (test_a_refused_transaction_says_whether_it_has_done_io,),
        "retried_transaction": (test_a_transaction_that_moves_a_member_out_is_not_run_again,),
        "finalizer": (test_a_pooled_finalizer_leaves_the_globals_of_other_members, caplog, Leaving),
    }[mutant.told_by]
    install(Mutant(mutant.name, "", mutant.edits), monkeypatch)
    with warnings.catch_warnings(action="ignore", category=ResourceWarning):  # the guard lets no file be closed
        with pytest.raises((AssertionError, pytest.fail.Exception)):
            test(path, *args)
        gc.collect()
