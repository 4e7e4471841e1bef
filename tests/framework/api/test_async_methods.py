"""Async methods through handles, in a simulated cluster: failovers, cancellations, restores and limits."""

import asyncio
import logging
import time

import pytest
import ray
from ray.exceptions import GetTimeoutError, TaskCancelledError

import rayrdma
from rayrdma.framework.caller.refs.actor_ref import ActorRef
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.coroutines import scheduler, tail
from rayrdma.framework.node.errors import MajorityLost
from rayrdma.testing import SimulatedCluster
from rayrdma.testing.world.world import World
from tests.simulated import in_client, restart_cluster
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world


class Mailbox:
    def __init__(self):
        self.queue, self.version, self.log = asyncio.Queue(), 0, []

    async def get(self):
        try:
            return await self.queue.get()
        except asyncio.CancelledError:
            self.log.append("cancelled")
            raise

    async def put(self, item):
        self.version += 1
        await self.queue.put(item)

    @ray.method(num_returns=2)
    async def pair(self):
        return await self.get(), "second"

    async def fail_later(self):
        await asyncio.sleep(1)
        raise KeyError("late")

    async def progress(self, seconds=None):
        """Block every snapshot that follows a change of the version."""
        before = self.version
        await (asyncio.Event().wait() if seconds is None else asyncio.sleep(seconds))
        return self.version - before

    async def call(self, other, how):
        return await getattr(other.get, how)()

    def bump(self):
        self.version += 1

    @rayrdma.by_state
    def note_pid(self):
        self.log.append(SOURCES["declared"]())

    async def read_file_then_wait(self):
        self.log.append(SOURCES["effect"]())
        await self.queue.get()

    async def keep_file(self):
        await asyncio.sleep(0.1)
        self.log.append(each for each in "a generator")

    def start(self, name):
        self.task = asyncio.create_task(getattr(self, name)())

    async def _count(self):
        for number in range(1000):
            await asyncio.sleep(1)
            self.log.append(number)

    async def _wait_then_read(self):
        while True:
            await asyncio.sleep(1)
            self.log.append(SOURCES["effect"]())

    async def _read_then_wait(self):
        while True:
            self.log.append(SOURCES["effect"]())
            await asyncio.sleep(1)

    async def _read_later_and_keep(self):
        await asyncio.sleep(1)
        found = SOURCES["effect"]()
        await asyncio.sleep(1)
        self.log.append(found)

    async def consume(self):
        self.log.append(await self.queue.get())

    def send_consume(self, with_callback):
        rayrdma.send(self.consume, then=self.note if with_callback else None)

    def note(self, result):
        self.log.append(repr(result))

    @rayrdma.read
    def entries(self):
        return self.log


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.fixture
def box(cluster):
    return rayrdma.replicated(Mailbox).options(name="box").remote()


@pytest.mark.slow
def test_suspended_calls_survive_failovers_in_order(cluster, box):
    references = [box.get.remote() for _ in range(3)]
    box.bump()
    assert box.status().tasks.calls == {"get": 3}

    def kill_and_put():
        for item in range(5):
            time.sleep(2)
            cluster.kill_leader(box)
            box.put(item)

    async def second():
        await asyncio.sleep(1)
        return await box.get.call_async()

    assert cluster.run(box.get, second(), kill_and_put) == [3, 4, None]
    assert ray.get(references) == [0, 1, 2]


def test_results_and_exceptions_arrive_as_with_ray(box):
    first, second = box.pair.remote()
    box.put("first")
    assert ray.get([first, second]) == ["first", "second"]
    for call in box.fail_later, lambda: ray.get(box.fail_later.remote()):
        with pytest.raises(KeyError, match="late"):
            call()


def test_awaiting_a_direct_call_is_refused(box):
    with pytest.raises(rayrdma.UsageError, match=r"cannot call replicated actors, .* use other.method.remote"):
        box.call(box, "call_async")


def test_a_joined_replica_waits_and_fires_timers(box):
    with box.join(leads=True) as joined:
        assert joined.progress(0.5) == 0


def time_out(box):
    with pytest.raises(GetTimeoutError):
        box.get.options(timeout=0.5)()


def cancel_the_task(box):
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(box.get.call_async(), 0.5))


def cancel_the_reference(box):
    reference = box.get.remote()
    time.sleep(0.5)
    ray.cancel(reference)
    with pytest.raises(TaskCancelledError):
        ray.get(reference)


def cancel_the_reference_at_once(box):
    ref = box.get.remote()
    while not ref.call.is_sent:  # an unsent call is simply dropped
        time.sleep(1e-6)
    ray.cancel(ref)
    time.sleep(3)


@pytest.mark.sampled
@pytest.mark.parametrize("give_up", [time_out, cancel_the_task, cancel_the_reference, cancel_the_reference_at_once])
def test_a_call_whose_caller_gives_up_takes_no_item(box, give_up):
    give_up(box)
    box.put("item")
    assert (box.entries(), box.get()) == (["cancelled"], "item")


def test_a_call_is_cancelled_if_its_caller_dies_but_not_if_it_is_busy(cluster, box):
    world, results = cluster._world, []
    node = world.kernel.nodes[0]

    async def blocks_its_loop():
        getting = asyncio.create_task(rayrdma.get_actor("box").get.call_async())
        await asyncio.sleep(0.5)
        time.sleep(10)
        results.append(await getting)

    doomed = world.start_client(node, "doomed", lambda: rayrdma.get_actor("box").get())
    time.sleep(1)
    world.start_client(node, "busy", lambda: asyncio.run(blocks_its_loop()))
    time.sleep(1)
    world.kernel.kill(doomed)
    for _ in range(80):  # short sleeps, which the simulation does not skip
        time.sleep(0.1)
    assert box.entries() == ["cancelled"]
    box.put("item")
    time.sleep(3)
    assert results == ["item"]


@pytest.mark.slow
def test_a_restore_continues_remote_calls_messages_and_background_tasks(cluster, box):
    box.start("_count")
    box.consume.remote()
    box.send_consume(False)
    cluster.advance(2.5)
    cluster.restart()
    box.put("first")
    box.put("second")
    cluster.advance(2.5)
    assert [each for each in box.entries() if type(each) is str] == ["first", "second"]
    counted = [each for each in box.entries() if type(each) is int]
    assert counted == [*range(len(counted))]
    assert len(counted) >= 4


class Till:
    def __init__(self):
        self.lock, self.opened, self.entries = asyncio.Lock(), asyncio.Event(), []

    async def transfer(self, name):
        self.entries.append(f"debit {name}")
        async with self.lock:
            await self.opened.wait()
            self.entries.append(f"credit {name}")

    def open(self):
        self.opened.set()

    def read(self):
        return self.entries


def test_a_restore_cancels_a_waiting_direct_call_but_no_remote_call(world, tmp_path):
    till = rayrdma.replicated(Till).options(name="till", storage_path=str(tmp_path)).remote()
    till.transfer.remote("a")
    till.transfer.remote("b")
    world.kernel.sleep(1)
    in_client(world, lambda handle: handle.transfer("direct"), till)
    world.kernel.sleep(1)
    restart_cluster(world)
    till = rayrdma.get_actor("till", storage_path=str(tmp_path))
    world.kernel.sleep(60)
    till.open()
    assert till.read() == ["debit a", "debit b", "debit direct", "credit a", "credit b"]


def test_a_message_with_a_callback_cannot_wait(cluster, box):
    box.send_consume(True)
    cluster.advance(1)
    assert "a message with then= cannot wait" in box.entries()[0]
    assert not box.status().tasks.calls


@pytest.mark.slow
@pytest.mark.usefixtures("without_frames")
def test_a_full_tail_lets_short_calls_finish_and_evicts_the_rest(cluster, box, monkeypatch, caplog):
    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", 30)
    box.start("_count")
    cluster.advance(1.5)
    innocent, short, endless = box.get.remote(), box.progress.remote(1.0), box.progress.remote()
    with caplog.at_level(logging.WARNING):
        for _ in range(60):
            box.bump()
            time.sleep(0.001)
    assert 0 < ray.get(short) < 60, "the remaining calls were held back"
    with pytest.raises(rayrdma.CallCancelled, match=r"Mailbox.progress was cancelled, because no snapshot .* 30 comm"):
        ray.get(endless)
    box.put("item")
    assert ray.get(innocent) == "item"
    (failure,) = box.status().tasks.failures
    assert failure.startswith("the background task _count was restarted from its first line")
    assert failure in caplog.text


@pytest.mark.usefixtures("without_frames")
def test_replication_by_state_works_beside_waiting_calls_and_is_refused_beside_a_blocker(cluster, box):
    waiting, blocker = box.get.remote(), box.progress.remote(1.0)
    box.note_pid()
    box.bump()
    with pytest.raises(
        rayrdma.StateNotCopyable, match=r"note_pid was not executed, .* while a call of Mailbox.progress"
    ):
        box.note_pid()
    assert ray.get(blocker) == 1
    entries = box.entries()
    cluster.kill_leader(box)
    box.put("item")
    assert (ray.get(waiting), box.entries(), len(entries)) == ("item", entries, 1)


@pytest.mark.usefixtures("without_frames")
def test_a_call_that_waits_after_an_effect_is_rolled_back(box):
    with pytest.raises(rayrdma.UsageError, match=r"was rolled back, .* keep progress in self"):
        box.read_file_then_wait()
    assert (box.entries(), box.status().tasks.calls) == ([], {})


def test_only_the_leader_runs_the_effects_of_a_background_task(cluster, box):
    box.start("_wait_then_read")
    cluster.advance(2.5)
    entries = box.entries()
    cluster.kill_leader(box)
    cluster.advance(2)
    assert (len(entries), box.entries()[:2], box.status().tasks.failed) == (2, entries, 0)
    assert box.entries()[-1] != entries[0], "the new leader has another pid"


@pytest.mark.sampled
@pytest.mark.parametrize("seconds", [1.5, None])
@pytest.mark.usefixtures("without_frames")
def test_a_timer_with_an_effect_waits_for_a_blocker_but_not_for_ever(cluster, box, seconds):
    box.start("_wait_then_read")
    time.sleep(1.05)  # only its first effect shows that it has any
    blocker = box.progress.remote(seconds)
    box.bump()
    time.sleep(1.2)
    assert len(box.entries()) == 1
    if seconds is None:
        with pytest.raises(rayrdma.CallCancelled, match="only the leader can run needs the actor's state"):
            ray.get(blocker)
    else:
        assert ray.get(blocker) == 1
    time.sleep(0.1)
    assert (len(box.entries()), box.status().tasks.failed) == (2, 0)


def test_a_backlog_beyond_the_limit_of_suspended_calls_fails_without_being_executed(monkeypatch, caplog):
    monkeypatch.setattr(scheduler, "MAX_SUSPENDED_CALLS", 5)
    with World(1, 1, environ={SWITCH: "1"}):
        box = rayrdma.replicated(Mailbox).remote()
        calls, put = [box.get.remote() for _ in range(500)], box.put.remote("item")
        for call in calls[5:]:
            with pytest.raises(rayrdma.CallCancelled, match="calls of the actor are already waiting"):
                ray.get(call)
        assert ray.get([calls[0], put]) == ["item", None], "calls of other methods are kept"
        assert 0 < box.entries().count("cancelled") < 50
    assert "were not executed" in caplog.text


def test_a_cancelled_call_that_never_reached_the_log_blocks_no_later_one(box):
    box.bump.remote()
    box.bump()
    ray.cancel(box.bump.remote())
    assert ray.get(box.bump.remote(), timeout=30) is None


@pytest.mark.usefixtures("without_frames")
def test_a_background_task_that_waits_after_an_effect_is_refused(cluster, box):
    with pytest.raises(rayrdma.UsageError, match="while the background task _read_then_wait waits"):
        box.start("_read_then_wait")
    box.start("_read_later_and_keep")
    cluster.advance(3)
    assert "_read_later_and_keep was cancelled, because it waits after work" in box.status().tasks.failures[0]


def test_a_step_that_cannot_be_stored_fails_its_call(box):
    with pytest.raises(rayrdma.CallCancelled, match=r"Mailbox.log\[0\] cannot be copied"):
        box.keep_file()
    assert box.progress(0.1) == 0


@pytest.mark.slow
def test_an_upgrade_adds_async_methods(cluster):
    def version(**members):
        return type("Versioned", (), {"ping": lambda self: "pong", **members})

    async def nap(self):
        return await asyncio.sleep(1, "rested")

    actor = rayrdma.replicated(version()).remote()
    actor.upgrade(version(nap=nap))
    assert (actor.nap(), ray.get(actor.nap.remote())) == ("rested", "rested")
    pooled = rayrdma.replicated(version()).options(pool="pool").remote()
    with pytest.raises(rayrdma.UsageError, match="which a pool cannot run"):
        pooled.upgrade(version(nap=nap))


@pytest.mark.slow
def test_results_that_callers_have_fetched_are_dropped(cluster, box):
    for _ in range(20):
        reference = box.get.remote()
        box.put(bytes(100_000))
        ray.get(reference)
    for _ in range(40):
        time.sleep(0.1)
    sizes = [replica.incarnation.machine.scheduler.table.result_bytes for _, replica in cluster._replicas]
    assert 0 < min(sizes) < 300_000


class Turnstile:
    def __init__(self):
        self.inside = 0

    async def enter(self):
        self.inside += 1
        await asyncio.sleep(10)
        self.inside -= 1

    @rayrdma.read
    def count(self):
        return self.inside


def test_a_concurrency_of_one_queues_writes_and_serves_reads(cluster):
    turnstile = rayrdma.replicated(max_concurrency=1)(Turnstile).remote()
    entries = [turnstile.enter.remote() for _ in range(3)]
    cluster.advance(1)
    assert turnstile.count() == 1
    ray.get(entries)
    assert turnstile.count() == 0


def test_a_concurrency_of_one_refuses_an_ordinary_write(cluster):
    with pytest.raises(rayrdma.UsageError, match=r"cannot hold back Mailbox.bump .* Define it with async def"):
        rayrdma.replicated(max_concurrency=1)(Mailbox).remote()


class Store:
    def __init__(self):
        self.data = b""

    def add(self, size):
        self.data += bytes(size)
        return len(self.data)

    async def wait(self, cleanup_bytes):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            self.add(cleanup_bytes)
            raise


@pytest.mark.sampled
@pytest.mark.parametrize("caller", ["cancels", "times out"])
def test_a_cancelled_call_cleans_up_at_the_size_limit(cluster, caller):
    store = rayrdma.replicated(state_bytes=4000)(Store).remote()
    store.add(3000)
    if caller == "cancels":
        reference = store.wait.remote(2000)
        time.sleep(1)
        ray.cancel(reference)
    else:
        with pytest.raises(GetTimeoutError):
            store.wait.options(timeout=1)(2000)
    time.sleep(2)
    assert store.status().tasks.calls == {}
    cluster.kill_leader(store)
    assert store.add(0) == 5000
    with pytest.raises(rayrdma.UsageError, match="the limit is 4000"):
        store.add(1)


class PrivateMailbox:
    def __init__(self):
        self.queue = asyncio.Queue()

    async def _get(self):
        return await self.queue.get()

    async def _put(self, item):
        await self.queue.put(item)

    def size(self):
        return self.queue.qsize()

    def put_on_own_loop(self, item):
        put_from_outside(self, item)


def put_from_outside(box, item):
    with pytest.raises(StopIteration):
        box._put(item).send(None)
    with pytest.raises(RuntimeError, match="no running event loop"):
        asyncio.get_running_loop()


def test_a_class_may_have_only_private_async_methods(cluster):
    box = rayrdma.replicated(PrivateMailbox).remote()
    waiting = box._get.remote()
    assert box.size() == 0
    cluster.kill_leader(box)
    box._put("item")
    assert (ray.get(waiting), box.size()) == ("item", 0)


def test_private_async_methods_have_their_limit_of_concurrent_calls(cluster):
    box = rayrdma.replicated(max_concurrency=2)(PrivateMailbox).remote()
    box._get.remote(), box._get.remote()
    with pytest.raises(GetTimeoutError):
        ray.get(box._put.remote("item"), timeout=3)


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"pool": "pool"}], ids=["alone", "atomic", "pooled"])
def test_private_async_methods_leave_the_ordinary_ones_outside_the_loop(cluster, options):
    box = rayrdma.replicated(**options)(PrivateMailbox).remote()
    box.put_on_own_loop("item")
    cluster.kill_leader(box)
    assert box.size() == 1


@pytest.mark.parametrize("options", [{"atomic": True}, {"pool": "pool"}], ids=["atomic", "pooled"])
def test_a_private_async_method_names_the_option_that_rules_it_out(cluster, options):
    box = rayrdma.replicated(**options)(PrivateMailbox).remote()
    with pytest.raises(AttributeError, match="_put is async, so create its actor without pool= and atomic=True"):
        ray.get(box._put.remote("item"))


def test_a_private_async_helper_does_not_hide_the_other_async_methods(cluster):
    class WithHelper(PrivateMailbox):
        async def _helper(self):
            return 1

        def helper_name(self):
            return self._helper.__name__

    box = rayrdma.replicated(WithHelper).remote()
    box._put("item")
    assert box._get() == "item"


def test_a_call_that_waits_when_its_stored_actor_is_lost_continues_after_the_restore(world):
    box = rayrdma.replicated(storage_path=world.disk.path)(Mailbox).options(name="box").remote()
    waiting = box.get.remote()
    time.sleep(5)
    world.host.wipe(world.kernel.nodes[0])
    with pytest.raises(ray.exceptions.ActorDiedError, match="lost while the call was waiting; a restore cont"):
        ray.get(waiting)
    box.put("for the first call")
    box.put("item")
    assert box.get() == "item"


@pytest.mark.parametrize("is_direct", ["0", "1"])
def test_a_waiting_call_gets_the_same_error_if_a_majority_of_the_log_is_lost(world, is_direct):
    async def lose_majority(*args):
        raise MajorityLost

    world.kernel.process.environ[SWITCH] = is_direct
    world.linker.patch(ActorRef, "wait_async", lose_majority)
    box = rayrdma.replicated(storage_path=world.disk.path)(Mailbox).options(name="box").remote()
    with pytest.raises(ray.exceptions.ActorDiedError, match="lost while the call was waiting; a restore cont"):
        ray.get(box.get.remote())
