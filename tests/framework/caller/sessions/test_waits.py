"""Who waits for something that happens to an object hears of it at once, and who has given up gets nothing."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import traceback
from concurrent.futures import ThreadPoolExecutor
from queue import Empty, SimpleQueue
from threading import BrokenBarrierError
from typing import Any

import pytest

import rayrdma
from rayrdma.framework.caller.sessions import blocking
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.primitives.barriers import PARTY_LEASE_S, Gate
from rayrdma.model.errors import UsageError
from rayrdma.testing.world.world import World
from tests.firewall import put_behind_firewall


def test_each_item_goes_to_one_of_many_who_wait_also_over_the_death_of_the_leader(clean_world: World) -> None:
    jobs = rayrdma.Queue()
    with ThreadPoolExecutor(20) as pool:
        waiting = [pool.submit(jobs.get) for _ in range(20)]
        for job in range(10):
            jobs.put(job)
        leader = jobs._actor.status().leader
        assert leader is not None
        os.kill(leader.pid, signal.SIGKILL)
        jobs.put_nowait_batch(list(range(10, 20)))
        assert sorted(each.result() for each in waiting) == list(range(20))
    assert jobs.empty()
    jobs.stop()


@pytest.mark.live
def test_who_gave_up_waiting_gets_nothing_and_holds_up_nobody(on_ray: str) -> None:
    jobs = rayrdma.Queue(1)

    async def give_up() -> Any:
        waiting = [asyncio.create_task(jobs.get_async()) for _ in range(5)]
        last = asyncio.create_task(jobs.get_async())
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*waiting), 0.05)
        await jobs.put_async("a")
        await jobs.put_async("b")
        return await last

    assert asyncio.run(give_up()) == "a"
    assert jobs.get() == "b"
    with ThreadPoolExecutor(1) as pool:
        pool.submit(interrupt_who_waits, jobs)
        with pytest.raises(KeyboardInterrupt):
            jobs.get()
    jobs.put("c")
    assert jobs.get() == "c"
    assert jobs.empty()
    jobs.stop()


def interrupt_who_waits(jobs: rayrdma.Queue) -> None:
    """Ctrl-C in the main thread, once that very thread waits for a reply. Any earlier, it would end pytest."""
    main = threading.main_thread().ident
    assert main is not None
    waiting = blocking.LogClient._wait.__code__
    while not any(frame.f_code is waiting for frame, _ in traceback.walk_stack(sys._current_frames()[main])):
        jobs.qsize()
    signal.pthread_kill(main, signal.SIGINT)


def test_a_program_is_told_of_changes_until_it_says_stop(clean_world: World) -> None:
    @rayrdma.replicated()
    class Inventory:
        def __init__(self) -> None:
            self.stock: dict[str, int] = {}

        def add(self, item: str, n: int) -> None:
            self.stock[item] = self.stock.get(item, 0) + n

        @rayrdma.read
        def count(self, item: str) -> int:
            return self.stock.get(item, 0)

    inventory = Inventory.remote()
    told: SimpleQueue[int] = SimpleQueue()
    stop = inventory.count.on_change(told.put, "apple")
    inventory.add("pear", 1)
    for number in (1, 2):
        inventory.add("apple", 1)
        assert told.get(timeout=60) == number
    stop()
    inventory.add("apple", 1)
    with pytest.raises(UsageError, match=r"on_change needs a read-only method\. Mark add with @rayrdma\.read"):
        inventory.add.on_change(told.put, "apple", 1)
    assert told.empty()
    inventory.stop()


def test_ray_wakes_who_waits_where_nothing_else_reaches_the_object(clean_world: World) -> None:
    jobs = rayrdma.Queue()
    put_behind_firewall(jobs._actor)
    told: SimpleQueue[int] = SimpleQueue()
    stop = jobs._actor.size.on_change(told.put)
    with ThreadPoolExecutor(3) as pool:
        waiting = [pool.submit(jobs.get, timeout=60) for _ in range(2)]
        waiting.append(pool.submit(lambda: asyncio.run(jobs.get_async())))
        with pytest.raises(Empty):
            jobs.get(timeout=0.1)
        for job in range(3):
            jobs.put(job)
        assert sorted(each.result() for each in waiting) == [0, 1, 2]
    jobs.put("last")
    while told.get(timeout=60) != 1:
        pass
    stop()
    jobs.stop()


class Barrier:
    """The state of a barrier at times of the test's own."""

    def __init__(self, parties: int) -> None:
        self.machine = ActorMachine(Gate(parties))

    def at(self, seconds: float, method: str, *args: Any) -> Any:
        return unpack(self.machine.call(method, pack(args), Moment(int(seconds * 1e9), 0)))


def test_who_died_at_a_barrier_does_not_count_and_who_was_only_slow_gets_another_place() -> None:
    barrier = Barrier(2)
    assert tuple(barrier.at(1, "arrive", "dead")) == (0, 0)
    later = 1 + PARTY_LEASE_S
    assert tuple(barrier.at(later, "arrive", "a")) == (0, 0)
    assert barrier.at(later, "is_open", 0) is False
    assert barrier.at(later, "stay", "dead", 0, 0) == 1
    assert barrier.at(later, "is_open", 0) is True
    assert barrier.at(later, "stay", "a", 0, 0) == 0
    assert tuple(barrier.at(later, "state")) == (0, False)
    barrier.at(later, "arrive", "a")
    barrier.at(later, "set", True)
    with pytest.raises(BrokenBarrierError):
        barrier.at(later, "is_open", 1)
