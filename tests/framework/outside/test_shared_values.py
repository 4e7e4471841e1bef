"""The value of a reference is held and put once, however many calls take it."""

import asyncio
import weakref

import pytest
import ray

from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.inputs import with_inputs
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.core.state_machine.outbox_records import Collect, OutsideCall, Receiver, Settlement
from rayrdma.framework.outside import references, shared_puts
from tests.framework.outside.callees import Async, Office, Plain, apply, create, double
from tests.framework.steps.samples import do_async

SIZE = 300_000
CALLS = 12


@ray.remote(num_cpus=0)
def measure(value, after=None):
    return len(ray.get(value[0]) if isinstance(value, list) else value)


@pytest.fixture
def puts(simulated_cluster):
    """The sizes of the large answers that are put."""

    def record_and_put(answer, *args):
        if len(answer) >= SIZE:
            sizes.append(len(answer))
        return put_answer(answer, *args)

    sizes = []
    put_answer = references.put_answer
    simulated_cluster._world.linker.patch(references, "put_answer", record_and_put)
    return sizes


@pytest.fixture
def outbox_sizes(monkeypatch):
    """After each change of a call on any replica: the bytes of the outbox in a snapshot, and its inputs in memory."""

    def change_and_record(outbox, *args):
        change_call(outbox, *args)
        inputs = {id(each): len(each) for call in outbox.calls.pending.values() for each in call.inputs.values()}
        sizes.extend((len(outbox.snapshot()), sum(inputs.values())))

    sizes = []
    change_call = Outbox.change_call
    monkeypatch.setattr(Outbox, "change_call", change_and_record)
    return sizes


@pytest.mark.slow
@pytest.mark.parametrize("source", ["put", "finished task", "pending task"])
def test_tasks_share_a_value_through_a_failover_and_a_restore(simulated_cluster, puts, outbox_sizes, source):
    async def fans_out(self):
        value = ray.put(bytes(SIZE)) if source == "put" else apply.remote(bytes, SIZE)
        if source == "finished task":
            await value
        slow = double.remote(1, 30)
        self.kept = [measure.remote([value] if number % 2 else value, slow) for number in range(CALLS)]

    actor = create(Async, name="it")
    actor.wait(fans_out)
    simulated_cluster.advance(3)
    simulated_cluster.kill_leader(actor)
    simulated_cluster.advance(3)
    simulated_cluster.restart()
    assert actor.wait(lambda self: asyncio.gather(*self.kept)) == [SIZE] * CALLS
    assert len(puts) == (2 if source == "pending task" else 3)
    assert SIZE < max(outbox_sizes) < 1.5 * SIZE


@pytest.mark.slow
def test_calls_to_a_replicated_actor_share_a_value(simulated_cluster, outbox_sizes):
    async def fans_out(self):
        value = ray.put(bytes(SIZE))
        return await asyncio.gather(*[self.kept.run.remote(lambda _, data: len(data), value) for _ in range(CALLS)])

    assert create(Async, create(Plain)).wait(fans_out) == [SIZE] * CALLS
    assert SIZE < max(outbox_sizes) < 1.5 * SIZE


def test_consecutive_calls_and_new_actors_share_a_value_that_is_freed_later(simulated_cluster, puts):
    async def loops(self):
        value = ray.put(bytes(SIZE))
        self.kept = [Office.remote(value) for _ in range(3)]
        return [await measure.remote(value) for _ in range(3)]

    def track(ref):
        alive.add(put := new_put(ref))
        return put

    alive = weakref.WeakSet()
    new_put = shared_puts.Put
    simulated_cluster._world.linker.patch(shared_puts, "Put", track)
    assert create(Async).wait(loops) == [SIZE] * 3
    assert len(puts) == len(alive) == 1
    simulated_cluster.advance(3)
    assert not alive


def test_a_message_keeps_its_inputs_if_the_reply_overtakes_the_receipt():
    outbox = Outbox()
    receiver = Receiver("other")
    outbox.change_call(OutsideCall(receiver, "method", "call", pack(), {"input": b"value"}), 1)
    outbox.change_call(Settlement("call", b"result"), 2)
    (message,) = outbox.collect(Collect(receiver, (), 1), 3)
    assert message.arguments == with_inputs(pack(), {"input": b"value"})


def test_awaited_steps_share_a_value(puts, outbox_sizes):
    async def fans_out(self):
        value = ray.put(bytes(SIZE))
        return await asyncio.gather(*[do_async(len, value) for _ in range(CALLS)])

    assert create(Async).wait(fans_out) == [SIZE] * CALLS
    assert len(puts) == 1
    assert max(outbox_sizes) < 1.5 * SIZE
