"""The reference of a direct ``.remote()`` call works wherever an ObjectRef does (rules R1 and R2)."""

import asyncio
import copy
import gc
import os
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import ray
from ray import get, wait
from ray.exceptions import ActorDiedError, GetTimeoutError, RayTaskError, TaskCancelledError

import rayrdma
from rayrdma.framework.caller.remote import handle_queue, ray_hooks
from rayrdma.framework.caller.remote import waiting as waiting_functions
from rayrdma.framework.caller.remote.call import DirectCall
from rayrdma.framework.caller.remote.forwarding import forwarder
from rayrdma.framework.caller.remote.object_ref import DirectObjectRef
from rayrdma.framework.caller.remote.sender import sender
from rayrdma.transports.message_stream import MORE

pytestmark = [pytest.mark.live, pytest.mark.versions]


def store_class():
    class Store:
        def __init__(self):
            self.items, self.queue = [], asyncio.Queue()

        def add(self, item=None):
            self.items.append(item)
            return len(self.items)

        def echo(self, value):
            return value

        def fail(self, kind=KeyError):
            raise kind("missing")

        @rayrdma.read
        def all(self):
            return self.items

        def put(self, item):
            self.queue.put_nowait(item)

        async def take(self):
            return await self.queue.get()

    return Store


@pytest.fixture(scope="module")
def shared_store(shared_ray):
    store = rayrdma.replicated(store_class()).remote()
    yield store
    store.stop(delete=True)
    forwarder.relay = None


@pytest.fixture
def store(shared_store):
    shared_store.add.remote()
    return shared_store


@pytest.fixture(scope="module")
def run(shared_ray):
    """Submit a function as a Ray task."""
    return ray.remote(lambda function, *args, **kwargs: function(*args, **kwargs)).remote


def test_a_call_bypasses_ray(store):
    ref = store.echo.remote(1)
    assert type(ref) is DirectObjectRef
    assert isinstance(ref, ray.ObjectRef)
    assert get(ref) == ray.get(ref) == ref.future().result() == 1
    assert copy.deepcopy([ref]) == [ref]
    assert not ref._real


def test_calls_of_all_kinds_keep_their_order(store):
    async def calls():
        refs = [store.add.remote(number) for number in range(1000, 2000)]
        await store.add.call_async(2000)
        return await asyncio.gather(*refs)

    for number in range(999):
        store.add.remote(number)
    store.add(999)
    sizes = asyncio.run(calls())
    store.add.remote(2001)
    assert get(store.all.remote())[-2002:] == [*range(2002)]
    assert sizes == [*range(sizes[0], sizes[0] + 1000)]


@pytest.mark.parametrize("is_finished", [True, False])
def test_a_reference_reaches_a_task(store, run, is_finished):
    ref = store.take.remote()
    if is_finished:
        store.put(7)
        wait([ref])
    other = ray.put(1)
    results = [
        run(lambda value: value, ref),
        run(lambda value: value, value=ref),
        run(lambda refs: sum(ray.get(refs)) - 2, [other, store.echo.remote(1), ref]),
        run(lambda: ray.get(ref)),
    ]
    if not is_finished:
        store.put(7)
    assert get(results) == [7] * 4
    assert get(ray.put([ref])) == [ref]


@pytest.mark.parametrize(("size", "is_stored"), [(1000, False), (200_000, True), (2_000_000, True)])
def test_only_a_large_or_reused_result_reaches_a_task_through_the_object_store(store, run, size, is_stored):
    ref = store.echo.remote([bytes(size)])
    get(ref).clear()  # the task gets the result, and not this copy of it
    assert get(run(lambda value: len(value[0]), ref)) == size
    assert bool(ref._real) == is_stored
    assert get(run(lambda value: len(value[0]), ref)) == size
    assert ref._real


def test_an_exception_reaches_a_task(store, run):
    with pytest.raises(KeyError, match="missing"):
        get(run(lambda value: value, store.fail.remote()))


@pytest.mark.parametrize(
    "wrap", [lambda ref: ref, lambda ref: asyncio.wrap_future(ref.future())], ids=["ref", "future"]
)
def test_awaiting_a_stop_iteration_raises(store, wrap):
    async def call():
        return await asyncio.wait_for(wrap(store.fail.remote(StopIteration)), 30)

    with pytest.raises(RayTaskError, match="StopIteration"):
        asyncio.run(call())


def test_a_task_returns_an_unfinished_reference(store, run):
    ref = get(run(lambda store: store.take.remote(), store))
    store.put("item")
    assert get(ref) == "item"


def test_a_forwarded_result_survives_the_relay(store, run):
    result = run(lambda value: value, store.take.remote())
    os.kill(get(forwarder.relay.__ray_call__.remote(lambda _: os.getpid())), signal.SIGKILL)
    store.put("item")
    assert get(result) == "item"


@pytest.mark.slow
def test_a_forwarded_result_survives_its_actor(run):
    store = rayrdma.replicated(store_class()).remote()
    refs = [store.take.remote() for _ in range(2)]
    taken, waiting = (run(lambda value: value, ref) for ref in refs)
    store.put("item")
    get(refs[0])
    store.stop(delete=True)
    assert get(taken) == "item"
    with pytest.raises(ActorDiedError, match="stopped"):
        get(waiting)


def test_a_waiting_task_lends_its_cpu(store):
    cpus = ray.cluster_resources()["CPU"]
    taken = ray.remote(num_cpus=cpus)(lambda store: ray.get(store.take.remote())).remote(store)
    while not store.status().tasks.calls:
        time.sleep(0.05)
    ray.remote(num_cpus=cpus)(lambda store: store.put("item")).remote(store)
    assert get(taken, timeout=40) == "item"


def test_references_are_arguments_in_order(store, run):
    held = store.take.remote()
    store.add.remote(held)
    store.add.remote(item=run(lambda: "real"))
    failed, last = store.add.remote(store.fail.remote()), store.add.remote("last")
    assert wait([last], timeout=0.1) == ([], [last])
    copy.copy(store).put("taken")
    assert store.all()[-3:] == ["taken", "real", "last"]
    with pytest.raises(KeyError):
        get(failed)


def test_references_mix_with_real_ones(store, run):
    waiting, done, real = store.take.remote(), store.echo.remote(1), run(lambda: time.sleep(0.2) or 2)
    assert wait([waiting, real, done], num_returns=2) == ([real, done], [waiting])
    assert get([real, done, real]) == [2, 1, 2]
    with pytest.raises(GetTimeoutError):
        get([real, waiting], timeout=0.01)
    with pytest.raises(ZeroDivisionError):
        get([waiting, run(lambda: 1 / 0)])
    with pytest.raises(KeyError):
        get([waiting, store.fail.remote(), waiting])
    with pytest.raises(ValueError, match="unique"):
        wait([done, done])
    store.put(3)
    assert get([waiting, real]) == [3, 2]


def test_a_cancelled_call_takes_no_item(store):
    waiting, other = store.take.remote(), copy.copy(store)
    unsent = other.add.remote(waiting)
    count = len(store.all())
    for ref in unsent, waiting:
        ray.cancel(ref)
        with pytest.raises(TaskCancelledError):
            get(ref)
    store.put("item")
    assert store.take() == "item"
    assert len(other.all()) == count


def test_only_an_unread_exception_is_logged(store, caplog):
    with pytest.raises(KeyError):
        get(store.fail.remote())
    store.fail.remote()
    store.all()
    gc.collect()
    assert [record.message.count("KeyError: 'missing'") for record in caplog.records] == [1]


@pytest.mark.slow
def test_calls_that_nobody_waits_for_leave_nothing_behind(store):
    for _ in range(20_000):
        store.echo.remote(1)
    store.all()
    assert sum(type(each) is DirectCall for each in gc.get_objects()) < 100
    assert not any(channel.unanswered for channel in sender.channels.values())


def test_a_large_backlog_waits_in_the_object_store(store, monkeypatch):
    monkeypatch.setattr(handle_queue, "MAX_BACKLOG_BYTES", -1)
    values = [bytes([number]) * 200_000 for number in range(3)]
    stored, put = [], ray.put
    monkeypatch.setattr(ray, "put", lambda value: stored.append(len(value)) or put(value))
    assert get([store.echo.remote(value) for value in (*values, "small")]) == [*values, "small"]
    assert len(stored) == len(values)


def test_an_interrupted_submission_leaves_no_call_behind(store, monkeypatch):
    register = handle_queue.HandleQueue._register

    def interrupted(*args):
        register(*args)
        raise KeyboardInterrupt

    count = len(store.all())
    with monkeypatch.context() as patch:
        patch.setattr(handle_queue.HandleQueue, "_register", interrupted)
        with pytest.raises(KeyboardInterrupt):
            store.add.remote()
    assert len(store.all()) == count
    assert not store._router._queue.unanswered


def test_a_task_whose_deadline_has_just_passed_still_waits_validly(store, monkeypatch):
    monkeypatch.setattr(waiting_functions.ray_private, "holds_cpu_while_blocked", lambda: True)
    ref = store.echo.remote(1)
    waiting_functions._release_cpu(ref, time.monotonic() - 1)
    assert get(ref.real) == 1


def test_calls_survive_the_leader_and_fail_after_a_stop(shared_ray):
    store = rayrdma.replicated(store_class()).remote()
    leader = store.status().leader.pid
    refs = [store.add.remote() for _ in range(4000)]
    get(refs[100])
    os.kill(leader, signal.SIGSTOP)  # so that calls are certain to be unanswered at the kill
    refs += [store.add.remote() for _ in range(1000)]
    os.kill(leader, signal.SIGKILL)
    assert get(refs) == [*range(1, 5001)]
    store.stop(delete=True)
    with pytest.raises(ActorDiedError):
        get(store.add.remote())


@pytest.mark.slow
def test_calls_keep_their_order_while_their_actor_leaves_its_pool(shared_ray):
    class Sequence:
        last = 0

        def next(self):
            self.last += 1
            return self.last

    sequence = rayrdma.replicated(pool="direct")(Sequence).remote()
    pool, refs = sequence.status().pool, [sequence.next.remote() for _ in range(500)]
    with ThreadPoolExecutor(1) as thread:
        joining = thread.submit(copy.copy(sequence).join)
        while not joining.done():
            refs += [sequence.next.remote() for _ in range(5)]
            ray.wait(refs[-500:][:1], timeout=0.2)  # bound the backlog on a busy host
            time.sleep(0.01)
    with joining.result():
        refs += [sequence.next.remote() for _ in range(500)]
        assert get(refs) == [*range(1, len(refs) + 1)]
    assert not sequence._info.method_suffix
    sequence.stop(delete=True)
    rayrdma.get_actor(pool).stop(delete=True)


def test_a_caller_that_stops_within_its_request_blocks_nobody(store):
    membership = store._info.log_directory().membership
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as caller:
        caller.connect(membership.socket_path(store.status().leader.process))
        caller.send(MORE + bytes(1000))
        assert get(store.echo.remote(1), timeout=20) == 1
    assert get(store.echo.remote(2), timeout=20) == 2


PROGRAM = """
import sys, cloudpickle, ray
ray.init(address=sys.argv[1])
store = cloudpickle.loads(sys.stdin.buffer.read())
refs = [store.add.remote("exiting") for _ in range(300)]
print(type(refs[0]).__name__)
if "irect" in type(refs[0]).__name__:
    waiting = store.take.remote()
    old_id = refs[-1].hex()  # forwards it, as passing it to a task does
    ray.shutdown()
    print(refs[-1].future().result(), type(waiting.future().exception()).__name__)
    ray.init(address=sys.argv[1])
    assert refs[-1].hex() != old_id
    assert ray.get(ray.remote(num_cpus=0)(lambda value: value).remote(refs[-1]), timeout=60) == ray.get(refs[-1])
else:
    ray.shutdown()
"""


@pytest.mark.slow
@pytest.mark.parametrize("switch", ["0", "1"])
def test_a_program_sends_its_calls_before_it_disconnects(store, switch):
    count, address = len(store.all()), ray.get_runtime_context().gcs_address
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, address],
        input=ray.cloudpickle.dumps(store),
        env=os.environ | {ray_hooks.SWITCH: switch},
        cwd=Path(__file__).parents[4],
        stdout=subprocess.PIPE,
        check=True,
    )
    expected = ["DirectObjectRef", str(count + 300), "ActorStopped"] if switch == "1" else ["ObjectRef"]
    assert done.stdout.decode().split()[-len(expected) :] == expected
    assert len(store.all()) == count + 300
    if switch == "1":  # as in Ray, the call outlives its caller
        assert store.status().tasks.calls
        store.put("taken")


def test_async_calls_keep_their_order_among_remote_calls(store):
    async def calls():
        tasks = []
        for number in range(300):
            tasks.append(asyncio.create_task(store.add.call_async(number)))
            if number % 3 == 0:
                await asyncio.sleep(0)
                store.echo.remote(None)
        await asyncio.gather(*tasks)

    asyncio.run(calls())
    assert store.all()[-300:] == [*range(300)]
