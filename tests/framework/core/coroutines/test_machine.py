"""Rules W1, W5 and W6 on one state machine, without a log."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import gc
import time
from typing import ClassVar

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import UPGRADE
from rayrdma.framework.core.coroutines import scheduler
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.methods import offers_async_methods, uses_event_loop
from tests.framework.core.coroutines import patterns
from tests.framework.core.coroutines.driver import Driven


class Anything:
    def __init__(self):
        self.event, self.log = asyncio.Event(), []

    async def run(self, function):
        return await function(self)

    def set(self):
        self.event.set()
        return self.log


def test_an_ordinary_methods_result_is_from_before_the_calls_that_it_wakes():
    async def waits(self):
        await self.event.wait()
        self.log.append("woken")
        return self.log

    actor = Driven(Anything)
    ticket = actor.start("run", waits)
    assert (actor.call("set"), actor.result(ticket)) == ([], ["woken"])


def test_all_clocks_agree_across_a_sleep():
    async def measures(self):
        clocks = time.time, time.monotonic, asyncio.get_running_loop().time
        before = [clock() for clock in clocks]
        await asyncio.sleep(5)
        return [clock() - start for clock, start in zip(clocks, before, strict=True)]

    actor = Driven(Anything)
    ticket = actor.start("run", measures)
    actor.sleep(4.9)
    actor.restore()
    assert not actor.table.results
    actor.sleep(0.2)
    assert actor.result(ticket) == pytest.approx([5] * 3, abs=0.001)


def test_a_task_that_keeps_yielding_lets_other_calls_in():
    async def spins(self):
        while not self.event.is_set():
            await asyncio.sleep(0)
        return "done"

    actor = Driven(Anything)
    ticket = actor.start("run", spins)
    actor.sleep(0.01)
    assert actor.blockers() == []
    actor.restore()
    napping = actor.start("run", lambda self: asyncio.sleep(0.002, "rested"))
    actor.sleep(0.01)
    actor.call("set")
    assert (actor.result(ticket), actor.result(napping)) == ("done", "rested")


def test_as_completed_starts_coroutines_in_their_order():
    async def note(self, number):
        self.log.append(number)

    async def completes(self):
        for each in asyncio.as_completed([note(self, number) for number in range(50)]):
            await each
        return self.log

    assert Driven(Anything).call("run", completes) == [*range(50)]


def test_an_abandoned_async_generator_cleans_up():
    async def numbers(self):
        try:
            yield 1
        finally:
            await asyncio.sleep(1)
            self.log.append("closed")

    async def breaks(self):
        async for _ in numbers(self):
            break

    actor = Driven(Anything)
    actor.call("run", breaks)
    actor.restore()
    actor.sleep(2)
    assert actor.value.log == ["closed"]


class Rows(Anything):
    async def rows(self):
        try:
            yield 1
        finally:
            self.log.append("closed")


@pytest.mark.parametrize("is_in_cycle", [False, True])
def test_an_async_generator_in_a_variable_cleans_up_after_an_exception(is_in_cycle):
    async def fails(self):
        cycle = [self.rows()]
        cycle += [cycle] * is_in_cycle
        async for _ in cycle[0]:
            raise KeyError

    actor = Driven(Rows)
    with pytest.raises(KeyError):
        actor.call("run", fails)
    if is_in_cycle:
        gc.collect()
        actor.sleep(1)
    assert actor.value.log == ["closed"]


async def with_timeout(coroutine, seconds):
    async with asyncio.timeout(seconds):
        await coroutine


@pytest.mark.parametrize("wait_for", [asyncio.wait_for, with_timeout])
def test_a_loop_that_has_handled_an_exception_does_not_block(wait_for):
    async def polls(self):
        while True:
            try:
                await wait_for(self.event.wait(), 1)
            except TimeoutError:
                self.log.append("timeout")

    actor = Driven(Anything)
    actor.start("run", polls)
    actor.sleep(2.5)
    assert (actor.blockers(), actor.value.log) == ([], ["timeout"] * 2)


def test_a_task_refuses_an_attribute_that_the_loop_uses():
    async def marks(self):
        asyncio.current_task().restarts = 2

    with pytest.raises(rayrdma.UsageError, match=r"attribute restarts .* another name"):
        Driven(Anything).call("run", marks)


def test_an_interrupted_cleanup_is_reported():
    async def lingers(self):
        self.log.append("started")
        await asyncio.sleep(1)
        try:
            await self.event.wait()
        finally:
            await asyncio.sleep(100)

    actor = Driven(Anything)
    actor.start("run", lingers)
    actor.sleep(2)
    actor.machine.force_base(actor.moment(), "of a test")
    assert "before it had finished cleaning up" in actor.table.failures[-1]


def test_a_restore_keeps_the_attributes_and_the_message_of_a_future():
    async def stores(self):
        self.task, self.future = asyncio.create_task(self.event.wait()), asyncio.Future()
        self.task.job = "first"
        self.future.cancel("why")

    actor = Driven(Anything)
    actor.call("run", stores)
    assert actor.blockers() == []
    actor.restore()
    assert actor.value.task.job == "first"
    with pytest.raises(asyncio.CancelledError, match="why"):
        actor.value.future.result()


class Shielded(Anything):
    def __init__(self):
        self.result = asyncio.shield(asyncio.sleep(1))


def test_a_shield_that_no_restore_would_complete_is_refused():
    async def shields(self):
        self.inner = asyncio.Future()
        self.outer = asyncio.shield(self.inner)

    with pytest.raises(rayrdma.UsageError, match="a shield or gather that nobody awaits"):
        Driven(Shielded)
    (actor := Driven(Anything)).call("run", shields)
    with pytest.raises(rayrdma.UsageError, match="await that inside a task"):
        actor.machine.snapshot()


def test_a_subclass_of_future_is_refused():
    class Promise(asyncio.Future):
        pass

    async def stores(self):
        self.promise = Promise()
        self.promise.set_result(1)

    (actor := Driven(Anything)).call("run", stores)
    with pytest.raises(rayrdma.UsageError, match="derived from Future"):
        actor.machine.snapshot()


@pytest.mark.versions
def test_a_gather_that_nobody_awaits_does_not_block():
    async def starts(self):
        asyncio.gather(self.event.wait(), self.event.wait())

    (actor := Driven(Anything)).call("run", starts)
    assert (actor.blockers(), len(actor.machine.scheduler.loop.tasks)) == ([], 2)


def test_a_task_that_the_loop_has_not_created_is_refused():
    async def instantiates(self):
        with contextlib.closing(self.event.wait()) as coroutine:
            asyncio.Task(coroutine)

    with pytest.raises(rayrdma.UsageError, match=r"use asyncio.create_task"):
        Driven(Anything).call("run", instantiates)


def test_a_context_variable_that_a_callback_would_lose_is_refused():
    async def registers(self):
        contextvars.ContextVar("request").set(1)
        self.future = asyncio.Future()
        self.future.add_done_callback(print)

    (actor := Driven(Anything)).call("run", registers)
    with pytest.raises(rayrdma.UsageError, match="no module or class has the context variable request"):
        actor.machine.snapshot()


def test_to_thread_runs_the_function_at_once():
    assert Driven(Anything).call("run", lambda self: asyncio.to_thread(divmod, 7, 2)) == (3, 1)


async def connects(self):
    await asyncio.open_connection("localhost", 1)


async def starts_a_process(self):
    await asyncio.create_subprocess_exec("true")


async def awaits_a_thread(self):
    await asyncio.wrap_future(concurrent.futures.Future())


@pytest.mark.parametrize("function", [connects, starts_a_process, awaits_a_thread])
def test_awaiting_the_outside_is_refused(function):
    with pytest.raises(
        rayrdma.UsageError,
        match=r"^a replicated method cannot await .* with @rayrdma.step",
    ):
        Driven(Anything).call("run", function)


def test_a_call_beyond_the_limit_may_run_but_not_wait(monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_SUSPENDED_CALLS", 2)
    actor = Driven(patterns.BoundedQueue)
    first, _ = actor.start("get", 0), actor.start("get", 0)
    with pytest.raises(rayrdma.CallCancelled, match=r"BoundedQueue.get was cancelled, because .* already waiting"):
        actor.call("get", 0)
    actor.call("put", "item")
    assert actor.result(first) == "item"


def test_only_the_end_of_a_suspended_call_makes_the_leader_evaluate_the_polls(monkeypatch):
    monkeypatch.setattr(scheduler, "MAX_SUSPENDED_CALLS", 1)
    actor = Driven(patterns.BoundedQueue)
    actor.start("get", 0)
    with pytest.raises(rayrdma.CallCancelled):
        actor.call("get", 0)
    assert actor.machine.scheduler.finished == 0
    actor.call("put", "item")
    assert actor.machine.scheduler.finished == 1


def test_max_concurrency_queues_calls_in_order_also_across_a_restore():
    actor = Driven(patterns.CountsAndSleeps, limits={"": 2})
    tickets = [actor.start("work", number) for number in range(5)]
    assert actor.value.log == [0, 1]
    for started in [0, 1, 2, 3], [0, 1, 2, 3, 4]:
        actor.restore()
        actor.sleep(1.6)
        assert actor.value.log == started
    actor.sleep(1.6)
    assert [*actor.table.results] == tickets


def test_the_failure_of_a_background_task_is_recorded():
    async def fails():
        await asyncio.sleep(1)
        raise KeyError("lost")

    async def starts(self):
        self.task = asyncio.create_task(fails())

    actor = Driven(Anything)
    actor.call("run", starts)
    actor.sleep(2)
    actor.restore()
    assert actor.table.failures == ["the background task fails raised KeyError: 'lost'"]
    assert isinstance(actor.value.task.exception(), KeyError)


def test_an_unfinished_gather_in_the_state_is_refused():
    async def stores(self):
        self.both = asyncio.gather(asyncio.sleep(1))

    actor = Driven(Anything)
    actor.call("run", stores)
    with pytest.raises(rayrdma.UsageError, match=r"^Anything.both cannot be copied .* store the tasks"):
        actor.machine.snapshot()


class Loud:
    def __init__(self, path):
        self.path = path

    async def wait(self):
        print("waiting")
        try:
            await asyncio.Event().wait()
        finally:
            print("cleaning up")
            self.path.touch()


def test_restored_and_discarded_coroutines_have_no_effects(tmp_path, capsys):
    actor = Driven(Loud, tmp_path / "file")
    actor.start("wait")
    actor.restore()
    assert actor.blockers() == []
    del actor
    gc.collect()
    assert (capsys.readouterr().out, [*tmp_path.iterdir()]) == ("waiting\n", [])


class Counting:
    """Its background task keeps its progress in a local variable, and may ignore a cancellation."""

    def __init__(self, is_stubborn):
        self.log, self.is_stubborn = [], is_stubborn
        self.task = asyncio.create_task(self._count())

    async def _count(self):
        for number in range(1000):
            try:
                await asyncio.sleep(1)
                self.log.append(number)
            except asyncio.CancelledError:
                if not self.is_stubborn:
                    raise

    async def join(self):
        await self.task


@pytest.mark.parametrize("is_stubborn", [False, True])
def test_a_blocking_background_task_is_restarted(is_stubborn):
    actor = Driven(Counting, is_stubborn)
    actor.sleep(2.5)
    assert actor.blockers() == ["_count"]
    actor.machine.force_base(actor.moment(), "of a test")
    assert actor.blockers() == []
    actor.restore()
    actor.sleep(2.5)
    assert (actor.value.log, actor.value.task.done()) == ([0, 1, 0, 1], False)
    assert "task _count was restarted from its first line, because of a test; wait on" in actor.table.failures[0]


def test_evicting_the_holder_of_a_lock_and_its_successors_releases_it():
    actor = Driven(patterns.SlowSection)
    tickets = [actor.start("work", number) for number in range(40)]
    actor.machine.force_base(actor.moment(), "of a test")
    assert ([*actor.table.results], actor.value.lock.locked()) == (tickets, False)


class Mixed(patterns.Versions):
    def __init__(self):
        super().__init__()
        self.futures = []

    async def innocent(self):
        await self.done.wait()

    async def appends(self):
        self.futures.append(future := asyncio.get_running_loop().create_future())
        await future


@pytest.mark.parametrize(("culprit", "args"), [("progress", [0]), ("appends", [])])
def test_only_the_blocking_call_is_cancelled(culprit, args):
    actor = Driven(Mixed)
    tickets = actor.start("innocent"), actor.start(culprit, *args), actor.start("innocent")
    actor.call("bump", 0)
    assert actor.blockers() == [culprit]
    actor.tick(actor.machine.eviction("of a test"))
    actor.call("publish", 0)
    with pytest.raises(rayrdma.CallCancelled, match=f"^a call of Mixed.{culprit} was cancelled, because of a test"):
        actor.result(tickets[1])
    assert [actor.result(tickets[0]), actor.result(tickets[2])] == [None, None]


def test_a_tail_that_replays_differently_is_reported():
    class Varying(patterns.Versions):
        async def bump(self, n):
            self.version += time.perf_counter_ns()

    actor = Driven(Varying)
    actor.start("progress", 0)
    actor.call("bump", 0)
    actor.restore()
    assert actor.machine.execution.unreproduced


@pytest.mark.slow
def test_the_tail_stays_short_while_nothing_blocks():
    actor = Driven(patterns.BoundedQueue)
    ticket = actor.start("get", 0)
    for _ in range(5_000):
        actor.call("size", 0)
    assert len(actor.machine.tail.commands) < 2_100
    actor.call("put", 1)
    assert actor.result(ticket) == 1


def upgrade(actor):
    """Upgrade as a leader does, and check the dry run's digest."""
    moment = actor.moment()
    if isinstance(outcome := actor.machine.try_upgrade(pack((b"new",)), moment), bytes):
        unpack(load(outcome)[0][0])
    unpack(actor.machine.call(UPGRADE, pack((b"new",)), moment))
    assert actor.machine.digest() == outcome


class NewQueue(patterns.BoundedQueue):
    async def get(self, n):
        return "new", await super().get(n)


class NewTicker(patterns.Ticker):
    async def _tick(self):
        while True:
            await asyncio.sleep(0.7)
            self.ticks += 100

    @classmethod
    def migrate(cls, state):
        vars(new := cls.__new__(cls)).update(state)
        return new


def test_an_upgrade_resumes_waiting_calls_in_the_new_code():
    actor = Driven(patterns.BoundedQueue, versions={b"new": NewQueue})
    first, second = actor.start("get", 0), actor.start("get", 0)
    actor.sleep(5)
    upgrade(actor)
    actor.restore()
    actor.call("put", 1)
    actor.sleep(4.1)
    assert actor.result(first) == ("new", 1)
    with pytest.raises(TimeoutError):
        actor.result(second)


def test_an_upgrade_moves_a_background_task_to_the_migrated_instance():
    actor = Driven(patterns.Ticker, versions={b"new": NewTicker})
    actor.sleep(1)
    upgrade(actor)
    actor.sleep(0.5)
    assert (actor.value.ticks, actor.value.task.done()) == (102, False)


@pytest.mark.parametrize("migrates", [False, True])
def test_a_delayed_call_of_a_method_reaches_the_new_version(migrates):
    def version(number):
        class Lease:
            state = None

            async def start(self):
                asyncio.get_running_loop().call_later(5, self.__expire)

            def __expire(self):
                self.state = number

            if migrates:
                migrate = classmethod(lambda cls, state: cls())

        return Lease

    actor = Driven(version(1), versions={b"new": version(2)})
    actor.call("start")
    upgrade(actor)
    actor.sleep(6)
    assert actor.value.state == 2


def test_an_upgrade_is_refused_while_a_callback_holds_the_instance_that_migrate_replaces():
    class Watched(patterns.Ticker):
        def watch(self):
            self.task.add_done_callback(self.read)

    actor = Driven(Watched, versions={b"new": NewTicker})
    actor.call("watch")
    with pytest.raises(rayrdma.UsageError, match="refers to the instance that migrate replaces"):
        upgrade(actor)


class WithoutWaiting(patterns.Versions):
    async def progress(self, n):
        return 0


@pytest.mark.parametrize(("new", "bumps"), [(patterns.Versions, 1), (WithoutWaiting, 0), (patterns.Published, 0)])
def test_an_upgrade_that_cannot_resume_a_call_is_refused(new, bumps):
    actor = Driven(patterns.Versions, versions={b"new": new})
    ticket = actor.start("progress", 0)
    for _ in range(bumps):
        actor.call("bump", 0)
    with pytest.raises(
        rayrdma.UsageError, match=r"^nothing was upgraded, because a call of Versions.progress is waiting"
    ):
        upgrade(actor)
    actor.call("publish", 0)
    assert actor.result(ticket) == bumps


class OwnLoop:
    async def _fetch(self):
        return 1

    def get(self):
        return asyncio.run(self._fetch())


class StartsPrivateTask(OwnLoop):
    tasks: ClassVar[list] = []

    def start(self):
        self.tasks.append(asyncio.create_task(self._fetch()))


class OwnLoopWithHelper(OwnLoop):
    async def _fetch(self):
        return await self._retry()

    async def _retry(self):
        return await self._fetch()


class WithoutCaller(OwnLoopWithHelper):
    async def _ping(self):
        return await self._pong()

    async def _pong(self):
        return await self._ping()


def test_private_async_methods_are_offered_if_no_ordinary_method_reaches_one_of_them():
    assert [offers_async_methods(each) for each in (OwnLoop, OwnLoopWithHelper, WithoutCaller)] == [False, False, True]


def test_private_async_methods_get_a_loop_only_if_they_become_tasks():
    assert (uses_event_loop(OwnLoop), uses_event_loop(StartsPrivateTask)) == (False, True)
