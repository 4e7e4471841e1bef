"""`upgrade` while workflows wait, with the log, the storage and faults (rules D4 and D5)."""

import asyncio
import os
import time
from contextlib import nullcontext

import pydantic
import pytest
import ray

import rayrdma
from rayrdma.cli.actors import _status_rows
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from tests.simulated import restart_cluster


@ray.remote(num_cpus=0)
def charge(number):
    return f"receipt {number}"


class First:
    def __init__(self):
        self.approved = asyncio.Event()
        self.charged, self.done = [], []

    async def order(self, number):
        receipt = await charge.remote(number)
        self.charged.append(number)
        await self.approved.wait()
        self.done.append(("old", receipt))

    async def wait(self):
        await self.approved.wait()
        return "old"

    def approve(self):
        self.approved.set()

    @rayrdma.read
    def progress(self):
        return sorted(self.charged), sorted(self.done)


class Second(First):
    def ping(self):
        return "pong"


class Third(Second):
    async def order(self, number):
        await self.approved.wait()
        self.done.append(("new", await charge.remote(number)))

    async def wait(self):
        await self.approved.wait()
        return "new"


FINISHED = [1, 2], [("new", "receipt 3"), ("old", "receipt 1"), ("old", "receipt 2")]


def with_waiting_orders(**options):
    shop = rayrdma.replicated(First).options(name="shop", **options).remote()
    waiting = [shop.order.remote(number) for number in (1, 2)]
    while shop.progress()[0] != [1, 2]:
        time.sleep(0.1)
    return shop, waiting


def finish(shop):
    shop.approve()
    shop.order(3)
    return shop.progress()


def test_workflows_survive_two_upgrades_a_kill_and_a_restore(world, tmp_path):
    shop, _ = with_waiting_orders(storage_path=tmp_path)
    first = shop.status().version
    shop.upgrade(Second)
    second = shop.status().version
    assert (shop.ping(), shop.status().tasks.older_code) == ("pong", {})
    with pytest.raises(rayrdma.UsageError, match=r"^nothing was upgraded, because it edits First\.order.*let_finish"):
        shop.upgrade(Third)
    shop.upgrade(Third, let_finish=True)
    third = shop.status().version
    assert len({"", first, second, third}) == 4
    os.kill(shop.status().leader.pid, 9)
    shop.progress()
    restart_cluster(world)
    shop = rayrdma.get_actor("shop", storage_path=tmp_path)
    rows = dict(_status_rows(shop.status()))
    assert (rows["code"], rows["older"]) == (f"version {third}", f"version {second} still runs First.order (2)")
    assert finish(shop) == FINISHED
    assert shop.status().tasks.older_code == {}


@pytest.mark.parametrize(("let_finish", "expected"), [(False, "new"), (True, "old")])
def test_a_call_that_can_run_again_does_so_unless_it_is_to_finish(world, let_finish, expected):
    shop = rayrdma.replicated(First).remote()
    waiting = shop.wait.remote()
    time.sleep(1)
    shop.upgrade(Third, let_finish=let_finish)
    shop.approve()
    assert ray.get(waiting) == expected


@pytest.mark.sampled
@pytest.mark.parametrize("stage", ["_try_carrying_over", "_carry_over"], ids=["before-commit", "after-commit"])
def test_the_leader_is_killed_during_the_upgrade(world, monkeypatch, stage):
    def die_once(machine, *args):
        if os.getpid() == leader and machine.fork is not None:  # the machine of a dry run cannot fork
            killed.append(leader)
            os.kill(leader, 9)
        return original(machine, *args)

    shop, waiting = with_waiting_orders()
    leader, original, killed = shop.status().leader.pid, getattr(CoroutineMachine, stage), []
    monkeypatch.setattr(CoroutineMachine, stage, die_once)
    shop.upgrade(Third, let_finish=True)
    assert (killed, finish(shop), ray.get(waiting)) == ([leader], FINISHED, [None, None])


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"pool": "shared"}], ids=str)
def test_an_actor_without_coroutines_takes_the_options_and_has_a_version(world, options):
    def version(number):
        class Plain:
            def number(self):
                return number

        return Plain

    actor = rayrdma.replicated(**options)(version(1)).remote()
    before = actor.status().version
    with pytest.raises(rayrdma.UsageError, match="restart takes the names of tasks"):
        actor.upgrade(version(2), restart=True)
    actor.upgrade(version(2), let_finish=True, restart="sweep")
    assert (actor.number(), len({"", before, actor.status().version})) == (2, 3)


@pytest.mark.slow
def test_a_new_field_of_a_pydantic_model_needs_a_value_and_the_remedy_works(world):
    def version(has_field, has_hook):
        class Order(pydantic.BaseModel):
            if has_field:
                note: str
            if has_hook:

                def __setstate__(self, state):
                    super().__setstate__(state)
                    vars(self).setdefault("note", "none")

        class Shop(First):
            async def order(self):
                order = Order()
                await charge.remote(1)
                await self.approved.wait()
                return order.model_dump()

        return Shop

    shop = rayrdma.replicated(version(False, False)).remote()
    waiting = shop.order.remote()
    time.sleep(3)
    with pytest.raises(rayrdma.UsageError, match=r"Order\.note is new.* in Order\.__setstate__"):
        shop.upgrade(version(True, False))
    shop.upgrade(version(True, True))
    shop.approve()
    assert ray.get(waiting) == {"note": "none"}


@pytest.mark.slow
@pytest.mark.parametrize(("interrupt", "done"), [(False, [("old", 1), ("new", 2)]), (True, [("new", 2)])])
def test_a_restart_waits_for_the_job_in_progress(world, interrupt, done):
    class Worker:
        def __init__(self):
            self.jobs = asyncio.Queue()
            self.done = []
            self.task = asyncio.create_task(self.work())

        def put(self, job):
            self.jobs.put_nowait(job)

        def finished(self):
            return self.done

        async def work(self):
            while True:
                self.done.append(("old", await asyncio.sleep(8, await self.jobs.get())))

    class Fixed(Worker):
        async def work(self):
            while True:
                self.done.append(("new", await self.jobs.get()))

    worker = rayrdma.replicated(Worker).remote()
    worker.put(1)
    with pytest.raises(rayrdma.UsageError, match=r"task work seems to be in the middle of a round.*interrupt=True"):
        worker.upgrade(Fixed, timeout=2, restart=["work"])
    worker.upgrade(Fixed, restart=["work"], interrupt=interrupt)
    worker.put(2)
    time.sleep(1)
    assert worker.finished() == done


@pytest.mark.slow
def test_a_restart_waits_for_a_batch_in_a_local_variable(world):
    class Batcher:
        def __init__(self):
            self.jobs = asyncio.Queue()
            self.done = []
            self.task = asyncio.create_task(self.work())

        def put(self, job):
            self.jobs.put_nowait(job)
            return self.done

        async def work(self):
            batch = []
            while True:
                batch.append(await self.jobs.get())
                if len(batch) == 2:
                    self.done.append(batch)
                    batch = []

    class Single(Batcher):
        async def work(self):
            while True:
                self.done.append(await self.jobs.get())

    batcher = rayrdma.replicated(Batcher).remote()
    batcher.put(1)
    with pytest.raises(rayrdma.UsageError, match="in the middle of a round"):
        batcher.upgrade(Single, timeout=2, restart=["work"])
    batcher.put(2)
    batcher.upgrade(Single, restart=["work"])
    batcher.put(3)
    assert batcher.put(4) == [[1, 2], 3]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "is_lost"),
    [("with_a_default", True), ("through_a_helper", True), ("with_an_attribute", False), ("with_its_own", False)],
)
def test_a_restart_waits_for_a_batch_in_a_parameter_unless_it_keeps_that(world, start, is_lost):
    class Batcher:
        def __init__(self):
            self.jobs = asyncio.Queue()
            self.pending = []
            own = [[]] if start == "with_its_own" else []
            self.task = asyncio.create_task(getattr(self, start)(*own))

        def put(self, job):
            self.jobs.put_nowait(job)

        async def with_a_default(self, batch=None):
            batch = batch or []
            while True:
                batch += [await self.jobs.get()]

        async def through_a_helper(self):
            await self.collect([], ["a setting"])

        async def with_an_attribute(self):
            await self.collect(self.pending, ["a setting"])

        async def with_its_own(self, batch):
            await self.collect(batch, ["a setting"])

        async def collect(self, batch, settings):
            while True:
                batch.append((await self.jobs.get(), settings[0]))

    class Edited(Batcher):
        async def with_a_default(self, batch=None):
            await self.collect([], [])

        async def collect(self, batch, settings):
            while True:
                batch.append(await self.jobs.get())

    batcher = rayrdma.replicated(Batcher).remote()
    batcher.put(1)
    with pytest.raises(rayrdma.UsageError, match="in the middle of a round") if is_lost else nullcontext():
        batcher.upgrade(Edited, timeout=1, restart=[start])


@pytest.mark.parametrize("is_named", [False, True])
def test_a_workflow_that_has_used_a_handle_allows_an_upgrade(world, is_named):
    def version(number):
        class Shop:
            def __init__(self, ledger):
                self.ledger, self.approved = ledger, asyncio.Event()

            async def order(self):
                await self.ledger.ping.remote()
                await self.approved.wait()
                return await self.ledger.ping.remote()

            def approve(self):
                self.approved.set()
                return number

        return Shop

    ledger = rayrdma.replicated(Second).options(name="ledger" if is_named else None).remote()
    shop = rayrdma.replicated(version(1)).remote(ledger)
    waiting = shop.order.remote()
    time.sleep(2)
    shop.upgrade(version(2))
    assert (shop.approve(), ray.get(waiting)) == (2, "pong")
