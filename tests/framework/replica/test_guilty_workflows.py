"""Rule W7: accepted work ends only by its own fault. A limit delays it, and a task at fault is cancelled alone."""

import asyncio
import os
import sys
import threading
import time
import uuid

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.executor import check_policy
from rayrdma.framework.core.executor.coroutines import CoroutineExecutor
from rayrdma.framework.node import markers
from rayrdma.framework.replica import blocked_leader
from rayrdma.framework.replica import clock as simulated
from rayrdma.framework.replica.supervisor import DELAYS_JOB
from rayrdma.framework.spec import limits
from tests.simulated import in_client

pytestmark = [pytest.mark.world(nodes=3), pytest.mark.usefixtures("world")]
CRASHED = "because it crashed its process twice"


class Socket:
    def __reduce__(self):
        raise TypeError("a socket cannot be pickled")


@rayrdma.step
async def download():
    return uuid.uuid4().hex  # each attempt has another answer


@rayrdma.step
async def pack():
    await asyncio.sleep(2)


@ray.remote
def label():
    time.sleep(2)


class Shop:
    def __init__(self):
        self.sweeps = []
        self.shipped = {}
        self.cleaned = []
        self.ballast = bytes(100_000)
        self.opened = asyncio.Event()
        self.sweeper = asyncio.create_task(self.sweep())

    async def sweep(self):
        while True:
            await asyncio.sleep(1)
            self.sweeps.append(0)

    async def place(self, order, fault="", wait="sleep", cleanup=""):
        try:
            if wait == "child":
                async with asyncio.TaskGroup() as group:
                    group.create_task(self.place(order, fault))
                return "shipped"
            if wait in ("slow step", "task"):
                await (label.remote() if wait == "task" else pack())
            elif wait != "nothing":
                await (self.opened.wait() if wait == "event" else asyncio.sleep(2))
            if wait == "step":
                await download()
            for _ in range(600 * (wait == "yield")):
                await asyncio.sleep(0)
            if wait == "new child":
                await asyncio.create_task(self.place(order, fault, "nothing"))
        except asyncio.CancelledError:
            self.act(order, cleanup)
            self.cleaned.append(order)
            raise
        self.act(order, fault)
        self.shipped[order] = "parcel"
        return "shipped"

    async def place_many(self, count, faults, wait):
        orders = (self.place(order, faults.get(order, ""), wait) for order in range(count))
        results = await asyncio.gather(*orders, return_exceptions=True)
        return {order: str(result) for order, result in enumerate(results) if result != "shipped"}

    def act(self, order, fault):
        if fault == "socket":
            self.socket = Socket()
        elif fault == "grow":
            self.shipped[f"label of {order}"] = bytes(1_000_000)
        elif fault == "shrink":
            self.ballast = b""
        elif fault == "crash":
            os._exit(1)
        while fault == "spin":
            simulated.time.sleep(0.05)  # a replay skips `time.sleep`, so it would never yield to the simulator

    def compute(self, order):
        for _ in range(50):
            simulated.time.sleep(0.1)
        return order

    def open(self):
        self.opened.set()

    def fill(self, size):
        self.ballast += bytes(size)

    @rayrdma.read
    def counts(self):
        return len(self.sweeps), len(self.shipped)

    @rayrdma.read
    def get_cleaned(self):
        return self.cleaned


@pytest.fixture
def deaths(world):
    """An entry for each process that has died in the actor's code."""
    names, add_strike = set(), markers.add_strike
    world.linker.patch(markers, "add_strike", lambda *args: (names.add(args[1].split("-")[1]), add_strike(*args)))
    return names


@pytest.fixture
def rollbacks(world):
    """An entry for each rollback."""
    entries, roll_back = [], CoroutineExecutor._roll_back
    world.linker.patch(CoroutineExecutor, "_roll_back", lambda *args: (entries.append(0), roll_back(*args)))
    return entries


@pytest.fixture
def shortage(world):
    """An event that leaves the nodes no free memory while it is set."""
    is_short, free_bytes = threading.Event(), limits._free_bytes
    world.linker.patch(limits, "_free_bytes", lambda reserve: 0 if is_short.is_set() else free_bytes(reserve))
    return is_short


@pytest.fixture
def all_checked(world):
    """Make the leader check every command, so that no sample decides which value it finds."""
    world.linker.patch(check_policy, "may_reach", lambda *args: True)


def create(**options):
    return rayrdma.replicated(**{"machines": 1} | options)(Shop).remote()


def place(shop, order, *args, **kwargs):
    return shop.place.options(call_id=f"order-{order}").remote(order, *args, **kwargs)


def failures(shop):
    return {failure.job: failure.cause for failure in shop.status().failures}


def assert_loop_runs(shop):
    sweeps, _ = shop.counts()
    time.sleep(2)
    assert shop.counts()[0] > sweeps


@pytest.mark.sampled
@pytest.mark.parametrize("wait", ["sleep", "yield"])
def test_a_shortage_that_passes_only_delays_accepted_work(shortage, wait):
    shop = create()
    orders = [place(shop, order, wait=wait) for order in range(3)]
    time.sleep(0.5)
    shortage.set()
    time.sleep(6)
    with pytest.raises(StateTooLarge):
        shop.fill(10)
    assert "cannot continue yet, because the state would take" in failures(shop)[DELAYS_JOB]
    shortage.clear()
    assert ray.get(orders, timeout=10) == ["shipped"] * 3
    assert_loop_runs(shop)
    status = shop.status()
    assert (status.failures, status.tasks.failures) == ((), [])


@pytest.mark.sampled
@pytest.mark.parametrize("wait", ["slow step", "task"])
def test_a_shortage_only_delays_the_answers_of_steps_and_tasks(all_checked, shortage, rollbacks, wait):
    shop = create()
    rayrdma.cancel_call(shop, "@task-1")
    orders = [place(shop, order, "grow", wait) for order in range(3)]
    time.sleep(0.5)
    shortage.set()
    time.sleep(12)
    assert "cannot be delivered yet, because the state would take" in failures(shop)["logging the results of calls"]
    assert not shop.status().whole
    assert len(rollbacks) < 40
    shortage.clear()
    assert ray.get(orders, timeout=15) == ["shipped"] * 3
    assert not failures(shop)


@pytest.mark.slow
def test_in_an_endless_shortage_work_waits_visibly_and_can_be_cancelled(world, shortage, rollbacks):
    shop = create()
    orders = [place(shop, order) for order in range(3)]
    time.sleep(0.5)
    shortage.set()
    time.sleep(80)
    assert len(rollbacks) < 30
    world.kernel.kill(world.kernel.processes[shop.status().leader.pid])
    time.sleep(5)
    assert " and 3 more cannot continue yet" in failures(shop)[DELAYS_JOB]
    assert "remove data from it, or raise the limit" in failures(shop)[DELAYS_JOB]
    assert rayrdma.cancel_call(shop, "order-0").state == "cancelled"
    shortage.clear()
    assert ray.get(orders[1:], timeout=3) == ["shipped"] * 2


@pytest.mark.slow
def test_a_timer_that_makes_room_fires_behind_those_that_wait_for_it():
    shop = create(state_bytes=540_000)
    orders = [place(shop, 0, "grow"), place(shop, 1, "shrink")]
    assert ray.get(orders, timeout=4) == ["shipped"] * 2


@pytest.mark.slow
def test_a_workflow_that_never_fits_delays_no_other():
    shop = create(state_bytes=200_000)
    large, small = place(shop, 0, "grow"), place(shop, 1)
    assert ray.get(small, timeout=4) == "shipped"
    assert_loop_runs(shop)
    assert failures(shop)[DELAYS_JOB].startswith("place (id 'order-0') cannot continue yet")
    rayrdma.cancel_call(shop, "order-0")
    with pytest.raises(rayrdma.CallCancelled):
        ray.get(large)
    time.sleep(2)
    assert not failures(shop)


@pytest.mark.sampled
@pytest.mark.parametrize("machines", [1, 3])
@pytest.mark.parametrize("wait", ["sleep", "step", "yield", "child", "new child"])
def test_a_workflow_that_crashes_is_cancelled_alone(deaths, wait, machines):
    shop = create(machines=machines)
    orders = [place(shop, order, "crash" * (order == 1), wait) for order in range(3)]
    with pytest.raises(Exception, match=CRASHED if wait != "child" else "TaskGroup"):
        ray.get(orders.pop(1), timeout=30)
    assert ray.get(orders, timeout=10) == ["shipped"] * 2
    assert_loop_runs(shop)
    assert shop.get_cleaned() == [1]
    assert len(deaths) in ((2,) if machines == 1 else (2, 3))  # another node may take over before it has the strike


@pytest.mark.slow
def test_a_workflow_whose_cleanup_crashes_too_is_closed(deaths):
    shop = create()
    bad, good = place(shop, 0, "crash", cleanup="crash"), place(shop, 1)
    with pytest.raises(rayrdma.CallCancelled, match=CRASHED):
        ray.get(bad, timeout=60)
    assert (ray.get(good, timeout=10), len(deaths)) == ("shipped", 4)


@pytest.mark.slow
def test_a_new_call_that_wakes_a_crashing_workflow_is_refused():
    shop = create()
    place(shop, 0, "crash", "event")
    with pytest.raises(rayrdma.UsageError, match=r"Shop\.open was aborted"):
        shop.open()
    assert shop.status().tasks.calls == {"place": 1}


@pytest.mark.sampled
@pytest.mark.parametrize("wait", ["sleep", "yield"])
def test_a_workflow_that_breaks_a_rule_is_cancelled_alone(all_checked, wait):
    shop = create()
    result = shop.place_many(3, {1: "socket"}, "sleep") if wait == "sleep" else shop.place_many(1, {0: "socket"}, wait)
    (error,) = result.values()
    assert "socket" in error
    assert_loop_runs(shop)


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "wait"), [("crash", "sleep"), ("crash", "step"), ("socket", "sleep")])
def test_two_guilty_workflows_among_a_thousand(all_checked, deaths, rollbacks, fault, wait):
    shop = create()
    errors = shop.place_many.options(timeout=120)(1000, {300: fault, 900: fault}, wait)
    assert [*errors] == [300, 900]
    assert shop.counts()[1] == 998
    assert len(deaths) == 4 * (fault == "crash")
    assert len(rollbacks) < 20


def cancel(shop, call_id, **options):
    return rayrdma.cancel_call(shop, call_id, timeout=1, **options).state


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"machines": 3}, {"replicas": 1}], ids=str)
@pytest.mark.parametrize("wait", ["step", "sleep", "child", "new child"])
def test_cancel_ends_a_workflow_that_spins(world, deaths, wait, options):
    shop = create(**options)
    good, bad = place(shop, 0, wait=wait), place(shop, 1, "spin", wait)
    time.sleep(4)
    assert (cancel(shop, "order-1"), len(deaths)) == ("cancelled", 1)
    with pytest.raises(rayrdma.CallCancelled, match="cancel_call has requested"):
        ray.get(bad, timeout=10)
    assert ray.get(good, timeout=10) == "shipped"
    assert shop.get_cleaned() == [1] * (1 + (wait == "child"))
    world.kernel.kill(world.kernel.processes[shop.status().leader.pid])
    assert_loop_runs(shop)


@pytest.mark.slow
def test_a_workflow_that_spun_stays_cancelled_after_its_strike_and_a_restore(tmp_path):
    shop = rayrdma.replicated(Shop).options(name="shop", storage_path=str(tmp_path)).remote()
    place(shop, 0, "spin", "step")
    time.sleep(4)
    assert cancel(shop, "order-0") == "cancelled"
    rayrdma.stop_actor(shop)
    shop = rayrdma.get_actor("shop", storage_path=str(tmp_path))
    assert_loop_runs(shop)
    assert rayrdma.describe_call(shop, "order-0").state == "cancelled"


@pytest.mark.slow
def test_cancel_names_the_call_that_blocks_the_actor_and_kills_nothing_for_another(deaths):
    shop = create()
    place(shop, 0, wait="event")
    place(shop, 1, "spin")
    place(shop, 2, "spin")
    time.sleep(3)
    for innocent in "order-0", "typo":
        with pytest.raises(ray.exceptions.GetTimeoutError, match="because 'order-1' blocks it; cancel that first"):
            cancel(shop, innocent)
    assert not deaths
    assert cancel(shop, "order-1") == "cancelled"
    time.sleep(1)
    assert cancel(shop, "order-2") == "cancelled"
    assert (shop.get_cleaned(), shop.status().tasks.calls) == ([1, 2], {"place": 1})


@pytest.mark.slow
def test_a_cleanup_that_spins_is_ended_only_by_force():
    shop = create()
    place(shop, 0, "spin", cleanup="spin")
    time.sleep(3)
    with pytest.raises(rayrdma.UsageError, match=r"the cleanup of 'order-0' blocks .* --force"):
        cancel(shop, "order-0")
    assert cancel(shop, "order-0", force=True) == "cancelled"
    assert_loop_runs(shop)


@pytest.mark.slow
@pytest.mark.parametrize("call_id", ["order-0", "act"])
def test_a_call_that_spins_before_it_is_in_the_log_is_refused(world, call_id):
    shop = create()
    call = (
        (lambda each: each.act(0, "spin"))
        if call_id == "act"
        else lambda each: ray.get(place(each, 0, "spin", "nothing"))
    )
    blocked = in_client(world, call, shop)
    time.sleep(1)
    assert cancel(shop, call_id) == "cancelled"
    with pytest.raises(rayrdma.UsageError, match="changed nothing, because it blocked the actor until rayrdma cancel"):
        blocked.result(10)
    assert_loop_runs(shop)


@pytest.mark.slow
def test_cancel_by_name_spares_the_later_calls_of_that_method(deaths):
    shop = create()
    first, *later = (shop.compute.remote(order) for order in range(3))
    time.sleep(1)
    assert cancel(shop, "compute") == "cancelled"
    with pytest.raises(rayrdma.UsageError, match="until rayrdma cancel"):
        ray.get(first)
    assert (ray.get(later), len(deaths)) == ([1, 2], 1)


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"machines": 3}], ids=str)
@pytest.mark.parametrize("delayed", ["read_marker", "record_strike"])
def test_a_call_that_ends_just_before_the_kill_is_not_reported_as_cancelled(world, delayed, options):
    shop = create(**options)
    function = getattr(blocked_leader, delayed)

    def late(*args):
        while sys._getframe(1).f_code.co_name == "end_running_call" and blocked_leader.find_running_call(args[0]):
            time.sleep(0.1)
        if sys._getframe(1).f_code.co_name == "end_running_call":
            time.sleep(0.1)  # the call's commit
        return function(*args)

    world.linker.patch(blocked_leader, delayed, late)
    result = shop.compute.remote(7)
    time.sleep(1)
    with pytest.raises(rayrdma.UnknownCall, match="may have finished before it could be cancelled"):
        cancel(shop, "compute")
    assert ray.get(result) == 7


@pytest.mark.slow
def test_cancel_does_not_kill_a_program_that_has_joined_the_actor(world):
    shop = create()

    def join(handle):
        handle.join(leads=True)
        time.sleep(100)

    program = in_client(world, join, shop).process
    time.sleep(3)
    place(shop, 0, "spin")
    time.sleep(3)
    with pytest.raises(rayrdma.UsageError, match=f"inside your program with pid {program.pid}.*end that program"):
        cancel(shop, "order-0")
    world.kernel.kill(program)
    time.sleep(3)
    assert cancel(shop, "order-0") == "cancelled"
