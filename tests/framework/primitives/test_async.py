"""The async forms of the primitives: exclusion among tasks, cancellation, failover, and a responsive event loop."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from itertools import count, pairwise
from threading import BrokenBarrierError
from typing import Any

import pytest
import ray
from ray.util.queue import Empty

import rayrdma
from rayrdma.framework.primitives import barriers, claims
from rayrdma.testing import Deadlock, SimulatedCluster
from tests.firewall import put_behind_firewall

ROUTES = pytest.mark.parametrize("route", ["direct", "through Ray"])


@pytest.fixture
def cluster(simulated_cluster: SimulatedCluster) -> SimulatedCluster:
    return simulated_cluster


def routed(primitive: Any, route: str) -> Any:
    if route == "through Ray":
        put_behind_firewall(primitive._actor)
    return primitive


class Suspensions:
    """Awaits a coroutine, and cancels the task at one of the points where the coroutine is suspended.

    Args:
        point: the number of the suspension.
        late: if True, the coroutine learns of the cancellation only after what it waits for has happened.
    """

    def __init__(self, coroutine: Any, point: int, late: bool) -> None:
        self._coroutine, self._point, self._late = coroutine, point, late

    def __await__(self) -> Any:
        error, task = None, asyncio.current_task()
        for point in count():
            try:
                future = self._coroutine.send(None) if error is None else self._coroutine.throw(error)
            except StopIteration as stop:
                return stop.value
            if point > self._point or (point == self._point and not self._late):
                asyncio.get_running_loop().call_soon(task.cancel)  # Also during the cleanup.
            try:
                yield future
                error = asyncio.CancelledError() if point == self._point and self._late else None
            except asyncio.CancelledError as cancellation:
                error = cancellation


async def each_cancellation(call: Callable[[], Awaitable[Any]], min_points: int = 1) -> AsyncIterator[None]:
    """Cancel a call early and late at each of its suspensions, yield after each run, and finally let it complete."""

    async def attempt(point: int, late: bool) -> None:
        await Suspensions(call(), point, late)

    for point in count():
        for late in False, True:
            await asyncio.wait([task := asyncio.create_task(attempt(point, late))])
            if not task.cancelled():
                assert task.result() is None
                assert point >= min_points
                return
            yield


def holds_nothing(lock: Any) -> bool:
    return not (lock._held or lock._lease_renewer()._held or lock._call("holders"))


@pytest.mark.sampled
@pytest.mark.simulated_cluster(seeds=2, faults=True)
@pytest.mark.parametrize("permits", [1, 2])
def test_tasks_and_threads_that_share_an_object_exclude_each_other(cluster: SimulatedCluster, permits: int) -> None:
    lock = rayrdma.Lock() if permits == 1 else rayrdma.Semaphore(permits)
    inside, tokens, sizes = set(), [], []

    @contextlib.contextmanager
    def section(token: int) -> Iterator[None]:
        inside.add(token)
        tokens.append(token)
        sizes.append(len(inside))
        yield
        inside.remove(token)

    async def task() -> None:
        for _ in range(2):
            async with lock as token:
                with section(token):
                    await asyncio.sleep(0.05)

    def thread() -> None:
        with lock as token, section(token):
            time.sleep(0.05)

    cluster.run(task(), task(), task(), thread)
    assert (max(sizes), len(set(tokens))) == (permits, 7)
    assert permits > 1 or tokens == sorted(tokens)
    assert holds_nothing(lock)


@pytest.mark.sampled
@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.shield, lambda call: asyncio.wait_for(call, 60)])
def test_a_task_releases_its_own_permit(cluster: SimulatedCluster, wrap: Callable[[Any], Any]) -> None:
    permits, tokens = rayrdma.Semaphore(3), set()

    async def hold(start: float, end: float) -> None:
        await asyncio.sleep(start)
        tokens.add(token := await wrap(permits.acquire_async()))
        await asyncio.sleep(end - start)
        await wrap(permits.release_async())
        with pytest.raises(RuntimeError, match="it is not held"):
            permits.take_over(token)

    cluster.run(hold(0, 0.5), hold(0.1, 0.4), hold(0.2, 0.6))
    assert len(tokens) == 3
    assert holds_nothing(permits)


def test_a_task_whose_lease_expired_does_not_release_its_successor(cluster: SimulatedCluster) -> None:
    lock = rayrdma.Lock(lease=0.5)

    async def stalled() -> None:
        await lock.acquire_async()
        lock._lease_renewer().end(lock._held[0].holder)
        await asyncio.sleep(1)
        with pytest.raises(RuntimeError, match="no longer holds"):
            await lock.release_async()
        assert lock.locked()

    async def successor() -> None:
        await asyncio.sleep(0.1)
        async with lock:
            await asyncio.sleep(2)

    cluster.run(stalled(), successor())


def test_the_forms_can_be_mixed_and_check_the_same_arguments(cluster: SimulatedCluster) -> None:
    permits = rayrdma.Semaphore(2)

    async def main() -> None:
        assert 0 < permits.acquire() < await permits.acquire_async()
        with pytest.raises(RuntimeError, match="does not hold 3 permits"):
            await permits.release_async(3)
        await asyncio.create_task(permits.release_async(2))
        with pytest.raises(ValueError, match="one or more"):
            await permits.release_async(0)
        with pytest.raises(ValueError, match="non-blocking"):
            await permits.acquire_async(False, 1)
        with pytest.raises(ValueError, match="non-negative"):
            await permits.acquire_async(timeout=-2)
        await permits.acquire_async()

    cluster.run(main())
    permits.release()
    assert holds_nothing(permits)


@pytest.mark.sampled
@ROUTES
def test_a_wait_times_out_while_the_loop_runs_and_the_lease_is_renewed(
    cluster: SimulatedCluster, route: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock, ticks = routed(rayrdma.Lock(lease=0.5), route), []

    async def main() -> None:
        async with lock:
            start = time.monotonic()
            assert await lock.acquire_async(blocking=False) == 0
            assert await lock.acquire_async(timeout=2) == 0
            assert 2 <= time.monotonic() - start < 2.2

    async def tick() -> None:
        for _ in range(40):
            await asyncio.sleep(0.05)
            ticks.append(time.monotonic())

    monkeypatch.setattr(claims, "start_new_thread", lambda *_: pytest.fail("a call started a thread"))
    cluster.run(main(), tick())
    assert max(later - earlier for earlier, later in pairwise(ticks)) < 0.1


@pytest.mark.sampled
@ROUTES
@pytest.mark.parametrize("contended", [False, True])
def test_a_cancelled_acquire_keeps_no_permit(cluster: SimulatedCluster, route: str, contended: bool) -> None:
    lock, holders = routed(rayrdma.Lock(), route), []

    async def hold() -> None:
        async with lock:
            await asyncio.sleep(0.1)

    async def contend() -> None:
        if contended:
            holders.append(asyncio.create_task(hold()))
            await asyncio.sleep(0.05)

    async def main() -> None:
        await contend()
        async for _ in each_cancellation(lock.acquire_async, 1 + contended):
            await asyncio.gather(*holders)
            assert holds_nothing(lock)
            await contend()
        await lock.release_async()

    cluster.run(main())


@pytest.mark.sampled
@ROUTES
def test_a_cancelled_release_completes(cluster: SimulatedCluster, route: str) -> None:
    permits = routed(rayrdma.Semaphore(2), route)

    async def main() -> None:
        await asyncio.gather(permits.acquire_async(), permits.acquire_async())
        async for _ in each_cancellation(lambda: permits.release_async(2), 2):
            assert holds_nothing(permits)
            await asyncio.gather(permits.acquire_async(), permits.acquire_async())

    cluster.run(main())
    assert holds_nothing(permits)


def test_an_asyncio_timeout_frees_the_permit(cluster: SimulatedCluster) -> None:
    lock = rayrdma.Lock()

    async def main() -> None:
        async with asyncio.timeout(0.2), lock:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(lock.acquire_async(), 0.1)
            await asyncio.sleep(1)

    with pytest.raises(TimeoutError):
        cluster.run(main())
    assert holds_nothing(lock)


@pytest.mark.simulated_cluster(seeds=2)
def test_waiters_survive_a_leader_kill(cluster: SimulatedCluster) -> None:
    lock, barrier, jobs = rayrdma.Lock(), rayrdma.Barrier(2), rayrdma.Queue()
    first = lock.acquire()

    async def take() -> str:
        async with jobs.take() as job:
            return job

    def kill() -> int:
        time.sleep(0.2)
        cluster.kill_leader(lock)
        lock.release()
        jobs.put("job")
        return barrier.wait()

    assert cluster.run(lock.acquire_async(), barrier.wait_async(), take(), kill) == [first + 1, 0, "job", 1]
    lock.release()
    assert holds_nothing(lock)
    assert jobs.empty()


def test_an_election_has_one_leader_among_tasks(cluster: SimulatedCluster) -> None:
    election = rayrdma.Election()

    async def main() -> None:
        async for _ in each_cancellation(lambda: election.campaign_async("first")):
            assert holds_nothing(election)
        assert await election.campaign_async("second", timeout=0.1) == 0
        second = asyncio.create_task(election.campaign_async("second"))
        assert await election.leader_async() == "first"
        await election.resign_async()
        assert await second > 0
        assert await election.leader_async() == "second"
        await election.resign_async()

    cluster.run(main())
    assert holds_nothing(election)


@pytest.mark.parametrize("ray_task", [None, "task"])
def test_each_task_is_a_party(cluster: SimulatedCluster, ray_task: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "_current_task_id", lambda: ray_task)
    barrier = rayrdma.Barrier(3, timeout=5)

    async def party() -> list[int]:
        return [await barrier.wait_async() for _ in range(3)]

    assert [sorted(places) for places in zip(*cluster.run(party(), party(), party()), strict=True)] == [[0, 1, 2]] * 3


def test_a_retried_ray_task_counts_as_the_same_party(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(barriers, "_current_task_id", lambda: "task")
    barrier = rayrdma.Barrier(2)
    with barriers._async_party(barrier._actor._info.name) as party:
        barrier._call("arrive", party)  # The first attempt arrives, and is killed.
    with pytest.raises(BrokenBarrierError):
        cluster.run(barrier.wait_async(timeout=0.2))


def test_a_cancelled_party_does_not_count(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(barriers, "_current_task_id", lambda: "task")
    barrier = rayrdma.Barrier(2)

    async def main() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(barrier.wait_async(), 0.1)
        assert (barrier.n_waiting, barrier.broken) == (0, False)
        # A party that is cancelled after the barrier has opened must not let a later call pass.
        other = asyncio.create_task(barrier.wait_async())
        await asyncio.sleep(0.1)
        with pytest.raises(asyncio.CancelledError):
            await asyncio.ensure_future(Suspensions(barrier.wait_async(), 0, late=True))
        await other
        waits = [asyncio.create_task(barrier.wait_async(timeout=1)) for _ in range(2)]
        assert sorted(await asyncio.gather(*waits)) == [0, 1]

    cluster.run(main())


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["plain", "async", "failing"])
def test_the_last_party_runs_the_action(cluster: SimulatedCluster, kind: str) -> None:
    events = []

    async def act() -> None:
        await asyncio.sleep(barriers.PARTY_LEASE_S + 0.5 if kind == "async" else 0)
        if kind == "failing":
            raise ZeroDivisionError
        events.append("action")

    barrier = rayrdma.Barrier(2, action=(lambda: events.append("action")) if kind == "plain" else act)

    async def party() -> None:
        try:
            await barrier.wait_async()
            events.append("passed")
        except (BrokenBarrierError, ZeroDivisionError) as error:
            events.append(type(error).__name__)

    cluster.run(party(), party())
    if kind == "failing":
        assert (sorted(events), barrier.broken) == (["BrokenBarrierError", "ZeroDivisionError"], True)
    else:
        assert events == ["action", "passed", "passed"]


def test_a_cancellation_during_a_cleanup_is_not_lost(cluster: SimulatedCluster) -> None:
    barrier = rayrdma.Barrier(2, timeout=0.05)

    async def main() -> None:
        task, loop, call = asyncio.current_task(), asyncio.get_running_loop(), barrier._call

        def leave(*args: Any) -> Any:
            loop.call_soon_threadsafe(task.cancel)
            time.sleep(0.01)
            return call(*args)

        barrier._call = leave
        with pytest.raises(asyncio.CancelledError):
            await barrier.wait_async()

    cluster.run(main())


def test_take_lends_an_item_to_an_async_block(cluster: SimulatedCluster) -> None:
    jobs = rayrdma.Queue()
    jobs.put_nowait_batch(["bad", "slow"])

    async def main() -> None:
        for _ in range(2):
            with pytest.raises(ValueError, match="bad"):
                async with jobs.take(max_attempts=2) as job:
                    raise ValueError(job)
        async with jobs.take(lease=0.3) as job:
            assert job == "slow"
            with pytest.raises(Empty):
                async with jobs.take(timeout=1):
                    pass

    cluster.run(main())
    assert [(letter.item, letter.error) for letter in jobs.dead_letters()] == [("bad", "ValueError: bad")]
    assert jobs.empty()


@pytest.mark.sampled
@ROUTES
def test_a_cancelled_take_returns_its_item_unless_the_block_completed(cluster: SimulatedCluster, route: str) -> None:
    jobs, completed = routed(rayrdma.Queue(), route), []

    async def work() -> None:
        async with jobs.take() as job:
            await asyncio.sleep(0.01)
            completed.append(job)

    async def main() -> None:
        jobs.put("job")
        async for _ in each_cancellation(work, 3):
            assert not jobs._lease_renewer()._held
            assert [*completed, *jobs.get_nowait_batch(jobs.qsize())] == ["job"]
            completed.clear()
            jobs.put("job")

    cluster.run(main())


def test_take_still_decorates_a_function(cluster: SimulatedCluster) -> None:
    jobs = rayrdma.Queue()
    jobs.put_nowait_batch([1, 2])
    size = jobs.take()(jobs.qsize)
    assert (size(), size(), jobs.qsize()) == (2, 1, 0)


@pytest.mark.sampled
@ROUTES
def test_dict_counter_and_agreement(cluster: SimulatedCluster, route: str) -> None:
    entries, counter, agreement = (routed(kind(), route) for kind in (rayrdma.Dict, rayrdma.Counter, rayrdma.Agreement))

    async def main() -> None:
        await entries.set_async("a", 1)
        await entries.update_async({"b": 2}, c=3)
        assert [await entries.get_async("a"), await entries.get_async("z"), await entries.get_async("z", 0)] == [
            1,
            None,
            0,
        ]
        assert [await entries.setdefault_async("a", 5), await entries.setdefault_async("d", 4)] == [1, 4]
        assert [await entries.pop_async("b"), await entries.pop_async("b", None)] == [2, None]
        with pytest.raises(KeyError):
            await entries.pop_async("b")
        async for _ in each_cancellation(lambda: entries.pop_async("c")):
            assert entries["c"] == 3
        assert await entries.copy_async() == {"a": 1, "d": 4}

        assert [await counter.add_async(2, once="key") for _ in range(2)] == [2, 2]
        assert [await counter.add_async(), await counter.value_async()] == [3, 3]

        assert [await agreement.agree_async("name", value) for value in (1, 2)] == [1, 1]
        await agreement.forget_async("name")
        assert await agreement.agree_async("name", 3) == 3

    cluster.run(main())


@pytest.mark.slow
def test_a_deadlock_of_tasks_is_reported(cluster: SimulatedCluster) -> None:
    lock = rayrdma.Lock()

    async def twice() -> None:
        async with lock, lock:
            pass

    with pytest.raises(Deadlock, match=r"twice .* waits in Lock\.__aenter__"):
        cluster.run(twice())


@rayrdma.replicated
class Caller:
    async def call(self, primitive: Any, method: str, *args: Any) -> Any:
        return await getattr(primitive, method)(*args)


@pytest.mark.slow
def test_a_replicated_method_cannot_wait_or_hold_a_lease(cluster: SimulatedCluster) -> None:
    caller = Caller.remote()
    with pytest.raises(rayrdma.UsageError, match="cannot use a lease"):
        caller.call(rayrdma.Lock(), "acquire_async")
    with pytest.raises(rayrdma.UsageError, match="cannot wait for another actor"):
        caller.call(rayrdma.Barrier(1), "wait_async")
    with pytest.raises(rayrdma.UsageError):
        caller.call(rayrdma.Counter(), "add_async")


@pytest.mark.live
def test_the_coroutines_of_a_real_ray_task(on_ray: str) -> None:
    @ray.remote(num_cpus=0)
    def task(barrier: Any, lock: Any, entries: Any) -> list[int]:
        async def party() -> int:
            place = await barrier.wait_async(timeout=60)
            async with lock:
                await entries.set_async("total", await entries.get_async("total", 0) + 1)
            return place

        async def main() -> list[int]:
            return sorted(await asyncio.gather(party(), party(), party()))

        return asyncio.run(main())

    with contextlib.ExitStack() as stack:
        _, lock, entries = primitives = rayrdma.Barrier(3), rayrdma.Lock(), rayrdma.Dict()
        for primitive in primitives:
            stack.callback(primitive.stop, delete=True)
        assert ray.get(task.remote(*primitives)) == [0, 1, 2]
        assert (entries["total"], lock.locked()) == (3, False)
