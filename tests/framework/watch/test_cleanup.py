"""``finally`` blocks and finalizers are watched like the rest of a method, and their I/O happens once."""

import asyncio
import gc
import io
import os
import tempfile
import traceback
import weakref
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from unittest.mock import patch

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster

pytestmark = [pytest.mark.world, pytest.mark.versions]
finished = []


def finish(file, changes=True):
    if file:
        os.write(file, b"x")
    if changes:
        finished.append(1)


def count_finished():
    return len(finished)


def rows(file, changes):
    try:
        yield 1
    finally:
        finish(file, changes)


async def pages(file):
    try:
        yield 1
    finally:
        finish(file)


@asynccontextmanager
async def session(file):
    try:
        yield
    finally:
        finish(file)


class Report:
    def __init__(self, file, changes):
        self.args = file, changes

    def __del__(self):
        finish(*self.args)


@rayrdma.step
def connect():
    report = Report(0, True)
    report.itself = report


def numbers():
    try:
        yield 1
    except ValueError:
        yield 0


class Socket:
    def __reduce__(self):
        raise TypeError("a socket cannot be pickled")


@dataclass(frozen=True)
class Declined(Exception):
    code: int


class Secretive(Exception):
    __traceback__ = __cause__ = __context__ = property(lambda self: 1 / 0)


class Payments:
    def pay(self, kind):
        raise kind(3)

    def convert(self, kind):
        try:
            self.pay(kind)
        except kind as error:
            raise ValueError("declined") from error

    def ping(self):
        return "pong"


class Jobs:
    def __init__(self):
        self.lock, self.active = asyncio.Lock(), 0

    async def run(self, method, file):
        async with self.lock:
            self.active += 1
            try:
                await getattr(self, method)(file)
            finally:
                self.active -= 1

    async def plain(self, file):
        try:
            await asyncio.sleep(5)
        finally:
            finish(file)

    async def opening(self, file):
        try:
            await asyncio.sleep(5)
        finally:
            if file:
                open(f"/proc/self/fd/{file}", "w").close()  # a repetition would erase what follows
            finish(file)

    async def iterating(self, file):
        async for _ in pages(file):
            await asyncio.sleep(5)

    async def managed(self, file):
        async with session(file):
            await asyncio.sleep(5)

    async def stubborn(self, file):
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(5)
        finish(file)

    async def parent(self, file):
        try:
            await asyncio.gather(asyncio.sleep(5))
        finally:
            finish(file)

    async def endless(self, file):
        try:
            while True:
                await asyncio.sleep(5)
                finish(file)
        finally:
            self.has_ended = True

    async def spoiling(self, file):
        try:
            await asyncio.sleep(5)
        finally:
            self.spoilt = Socket()
            finish(file, changes=False)

    async def spoiling_at_once(self, file):
        self.spoilt = Socket()

    async def innocent(self, file):
        async with self.lock:
            finish(file, changes=False)
        return "done"

    async def careless(self, file):
        await asyncio.sleep(5)
        finish(file)

    async def patient(self, file):
        await asyncio.sleep(5)
        return "done"

    async def hold(self, method, file):
        async with self.lock:
            return await getattr(self, method)(file)

    async def hasty(self, file):
        self.active += 1
        finish(file)

    async def transfer(self, file):
        self.active -= 10
        finish(file, changes=False)
        self.active += 10
        return "done"

    async def nested(self, file):
        try:
            await asyncio.create_task(self.plain(file))
        finally:
            finish(file)

    async def parse(self):
        text, _rows = io.StringIO("x"), rows(0, False)
        await asyncio.sleep(1)
        int(text.read())

    async def frames_of_child(self):
        try:
            await asyncio.create_task(self.parse())
        except ValueError as error:
            return [frame.name for frame in traceback.extract_tb(error.__traceback__)]

    def fail(self, file, changes):
        lines = rows(file, changes)
        next(lines)
        raise ValueError("bad row")

    def fail_again(self, file, changes):
        _report = Report(file, changes)
        try:
            raise ValueError("bad row")
        except ValueError as error:
            last = error
        raise last

    def retry(self, file, changes):
        lines = rows(file, changes)
        next(lines)
        try:
            raise ValueError("bad row")
        except ValueError as error:
            _last = error  # its traceback refers to this frame

    def retry_with_object(self, file, changes):
        _report = Report(file, changes)
        try:
            raise ValueError("bad row")
        except ValueError as error:
            _last = error

    def retry_with_finalize(self, file, changes):
        weakref.finalize(_socket := Socket(), finish, file, changes)
        try:
            raise ValueError("bad row")
        except ValueError as error:
            _last = error

    async def retry_async(self, file, changes):
        lines = rows(file, changes)
        next(lines)
        await asyncio.sleep(1)
        try:
            raise ValueError("bad row")
        except ValueError as error:
            _last = error

    def connecting(self):
        connect()
        return "done"

    def borrowing(self):
        weakref.finalize(_socket := Socket(), finish, 0, False)
        return 1

    def parsing(self):
        lines = numbers()
        try:
            raise ValueError("bad row")
        except ValueError as error:
            _last = error
        return next(lines)

    async def scan(self, seconds):
        for _ in rows(0, False):
            await asyncio.sleep(seconds)
        return "done"

    async def closing(self, file):
        try:
            await asyncio.sleep(5)
        finally:
            finish(file, changes=False)

    async def awaiting(self, file):
        await asyncio.create_task(self.closing(file))

    async def with_child(self, file):
        await asyncio.create_task(self.closing(file))
        finish(file)

    async def with_grandchild(self, file):
        await asyncio.create_task(self.awaiting(file))
        finish(file)

    async def with_group(self, file):
        async with asyncio.TaskGroup() as group:
            group.create_task(self.closing(file))
        finish(file)

    async def sending(self, file):
        await asyncio.sleep(5)
        finish(file, changes=False)
        return "done"

    async def fail_async(self, file, changes):
        self.fail(file, changes)

    async def fail_with_object(self, file, changes):
        _report = Report(file, changes)
        raise ValueError("bad row")

    async def fail_in_task(self, file, changes):
        with suppress(ValueError):
            await asyncio.create_task(self.fail_async(file, changes))
        raise ValueError("bad row")

    def counts(self):
        return self.active, self.lock.locked(), count_finished()


@contextmanager
def jobs():
    """Yield a cluster, an actor and the descriptor of an empty file."""
    with patch.dict(globals(), finished=[]), tempfile.TemporaryFile() as file, SimulatedCluster() as cluster:
        yield cluster, rayrdma.replicated(Jobs).remote(), file.fileno()


def outcome(call, *args, **kwargs):
    try:
        return call(*args, **kwargs)
    except Exception as error:
        return error


@pytest.mark.sampled
@pytest.mark.parametrize("has_io", [True, False])
@pytest.mark.parametrize("method", ["plain", "opening", "iterating", "managed", "stubborn", "parent", "endless"])
def test_a_refused_step_ends_its_call_and_does_its_io_once(method, has_io):
    with jobs() as (cluster, actor, file):
        error = outcome(ray.get, actor.run.remote(method, file * has_io), timeout=60)
        assert isinstance(error, rayrdma.CallCancelled)
        assert "changes the global finished" in str(error)
        assert actor.counts() == (0, False, 0)
        cluster.kill_leader(actor)
        assert (actor.counts(), os.fstat(file).st_size) == ((0, False, 0), has_io)


def test_a_cleanup_that_is_refused_even_when_muted_repeats_no_io():
    with jobs() as (_, actor, file):
        outcome(ray.get, actor.run.remote("spoiling", file), timeout=25)
        assert os.fstat(file).st_size == 1


def test_a_call_that_waits_for_the_lock_of_a_muted_one_does_its_io():
    with jobs() as (_, actor, file):
        guilty, innocent = actor.run.remote("endless", file), actor.innocent.remote(file)
        assert isinstance(outcome(ray.get, guilty, timeout=60), rayrdma.CallCancelled)
        assert (ray.get(innocent, timeout=60), os.fstat(file).st_size) == ("done", 2)


@pytest.mark.sampled
@pytest.mark.parametrize("method", ["fail", "fail_again", "fail_async", "fail_with_object", "fail_in_task"])
def test_a_finalizer_of_a_failed_call_is_watched(method):
    with jobs() as (cluster, actor, file):
        errors = [outcome(getattr(actor, method), file, False) for _ in range(3)]
        refusal = outcome(getattr(actor, method), 0, True)
        cluster.kill_leader(actor)
        gc.collect()
        assert "changes the global finished" in str(refusal)
        assert ([*map(type, errors)], os.fstat(file).st_size) == ([ValueError] * 3, 3)
        assert "in fail" in errors[0].__notes__[0]
        assert actor.counts() == (0, False, 0)


@pytest.mark.parametrize("method", ["retry", "retry_with_object", "retry_with_finalize", "retry_async"])
def test_a_finalizer_in_a_reference_cycle_runs_once(method):
    with patch("sys.unraisablehook", (ignored := []).append), jobs() as (cluster, actor, file):
        for _ in range(3):
            getattr(actor, method)(file, False)
        cluster.kill_leader(actor)
        assert actor.counts() == (0, False, 0)
        gc.collect()
        assert os.fstat(file).st_size == 3
        assert not ignored


def test_a_generator_that_another_call_holds_is_no_garbage(caplog):
    with jobs() as (_, actor, _):
        assert ray.get([actor.scan.remote(seconds) for seconds in (1, 2, 100)], timeout=200) == ["done"] * 3
        assert "garbage" not in caplog.text


def test_older_garbage_flags_no_call():
    with jobs() as (_, actor, _):
        report = Report(0, False)
        report.itself = report
        weakref.finalize(report, finish, 0, False)
        del report
        assert (actor.parsing(), actor.borrowing(), actor.status().nondeterministic) == (1, 1, {})


def test_the_garbage_of_a_step_may_change_a_global():
    with jobs() as (_, actor, _):
        assert [actor.connecting() for _ in range(3)] == ["done"] * 3


def test_a_generator_that_does_nothing_when_it_is_closed_is_not_counted(caplog):
    with jobs() as (_, actor, _):
        assert [actor.parsing() for _ in range(3)] == [1] * 3
        assert "garbage" not in caplog.text


def test_a_call_whose_io_is_rolled_back_for_another_is_cancelled_and_repeats_nothing():
    with jobs() as (cluster, actor, file):
        calls = [actor.hold.remote(method, file) for method in ("sending", "transfer")]
        guilty = actor.hold.remote("hasty", file)
        for error in (outcome(ray.get, each, timeout=60) for each in calls):
            assert isinstance(error, rayrdma.CallCancelled)
            assert "I/O" in str(error)
        assert isinstance(outcome(ray.get, guilty, timeout=60), rayrdma.CallCancelled)
        cluster.kill_leader(actor)
        assert (actor.counts(), os.fstat(file).st_size) == ((0, False, 0), 3)


@pytest.mark.parametrize("method", ["with_child", "with_grandchild", "with_group"])
def test_the_cancellation_of_a_parent_repeats_no_cleanup_of_its_children(method):
    with jobs() as (_, actor, file):
        error = outcome(ray.get, actor.run.remote(method, file), timeout=60)
        assert isinstance(error, ExceptionGroup if method == "with_group" else rayrdma.CallCancelled)
        assert (actor.counts(), os.fstat(file).st_size) == ((0, False, 0), 2)


def test_no_io_is_repeated_if_the_call_at_fault_is_unknown():
    with jobs() as (_, actor, file):
        calls = [actor.hold.remote(method, file) for method in ("sending", "transfer", "spoiling_at_once")]
        assert isinstance(outcome(ray.get, calls[1], timeout=25), rayrdma.CallCancelled)
        outcome(ray.get, calls[0], timeout=25)
        assert os.fstat(file).st_size == 2


@pytest.mark.parametrize("has_io", [True, False])
@pytest.mark.parametrize("method", ["careless", "plain", "parent", "nested"])
def test_a_call_that_a_refused_step_wakes_runs_once_and_to_its_end(method, has_io):
    with jobs() as (cluster, actor, file), tempfile.TemporaryFile() as own:
        guilty, innocent = actor.hold.remote(method, file * has_io), actor.hold.remote("transfer", own.fileno())
        assert outcome(ray.get, innocent, timeout=60) == "done"
        assert isinstance(outcome(ray.get, guilty, timeout=60), rayrdma.CallCancelled)
        cluster.kill_leader(actor)
        assert (actor.counts(), os.fstat(own.fileno()).st_size) == ((0, False, 0), 1)
        assert os.fstat(file).st_size == has_io * (2 if method == "nested" else 1)


@pytest.mark.parametrize("has_io", [True, False])
@pytest.mark.parametrize("first", ["patient", "careless"])
def test_a_guilty_call_that_another_wakes_is_cancelled_alone(first, has_io):
    with jobs() as (_, actor, file):
        holder, guilty = actor.hold.remote(first, 0), actor.hold.remote("hasty", file * has_io)
        assert isinstance(outcome(ray.get, guilty, timeout=60), rayrdma.CallCancelled)
        result = outcome(ray.get, holder, timeout=60)
        assert result == "done" if first == "patient" else isinstance(result, rayrdma.CallCancelled)
        assert (actor.counts(), os.fstat(file).st_size) == ((0, False, 0), has_io)


def test_the_caller_of_a_muted_call_learns_that_its_cleanup_counts():
    with jobs() as (_, actor, file):
        text = str(outcome(ray.get, actor.run.remote("plain", file), timeout=60))
        assert "the call was rolled back" not in text
        assert text.count("what that has changed in self remains") == 1


@pytest.mark.parametrize("kind", [Declined, Secretive])
def test_an_exception_that_guards_its_attributes_fails_only_its_call(kind):
    with SimulatedCluster():
        actor = rayrdma.replicated(Payments).remote()
        assert isinstance(outcome(ray.get, actor.convert.remote(kind), timeout=5), ValueError)
        assert kind.__name__ in repr(outcome(actor.pay, kind))
        assert ray.get(actor.ping.remote(), timeout=2) == "pong"


def test_a_child_keeps_its_traceback_if_no_finalizer_of_the_user_waits():
    with jobs() as (_, actor, _):
        assert actor.frames_of_child()[-1] == "parse"
