"""A restore does not reorder the ``.remote()`` calls of a handle."""

import time
from functools import partial

import pytest
import ray
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.framework.caller.remote import handle_queue
from rayrdma.framework.caller.remote.channel import Channel
from rayrdma.framework.caller.remote.ray_hooks import SWITCH
from rayrdma.framework.core.pools.member_table import NotHere
from rayrdma.framework.core.serde.calls import pack_exception
from rayrdma.framework.node.errors import ActorStopped
from rayrdma.testing.world.world import World
from tests.simulated import restart_cluster

pytestmark = pytest.mark.world


class Register:
    value = 0

    def write(self, value):
        self.value = value

    @rayrdma.read
    def read(self):
        return self.value


def test_a_read_is_repeated_only_if_no_later_write_may_have_been_executed():
    with World(1, 1, environ={SWITCH: "1"}) as world:
        register = rayrdma.replicated(Register).options(name="register", storage_path=world.disk.path).remote()
        ray.get(register.write.remote(1))
        world.disk.slow(3)
        _, before, write, after = (
            register.write.remote(1),
            register.read.remote(),
            register.write.remote(2),
            register.read.remote(),
        )
        time.sleep(0.1)
        world.host.wipe(world.kernel.process.node)
        world.disk.slow(0)
        for reference in write, before:
            with pytest.raises(ActorDiedError, match="was lost during this call"):
                ray.get(reference, timeout=30)
        assert ray.get(after) == register.read()


@pytest.mark.parametrize("answered_first", [0, 1])
def test_calls_that_a_pool_rejects_and_loses_are_recovered_in_the_order_of_their_submission(
    monkeypatch, answered_first
):
    """The calls are a rejected write, a lost write and another rejected write. Either of the first two fails first."""
    send, held = Channel.send, []
    with World(1, 1, environ={SWITCH: "1"}) as world:
        options = {"name": "register", "storage_path": world.disk.path, "pool": "p"}
        register = rayrdma.replicated(Register).options(**options).remote()
        ray.get(register.write.remote(0))
        monkeypatch.setattr(Channel, "send", lambda channel, *call_and_callback: held.append(call_and_callback))
        references = [register.write.remote(value) for value in (1, 2, 3)]
        time.sleep(0.1)
        monkeypatch.setattr(Channel, "send", send)
        world.host.wipe(world.kernel.process.node)
        responses = [pack_exception(NotHere()), ActorStopped("the pool is lost"), pack_exception(NotHere())]
        for index in 2, answered_first, 1 - answered_first:
            call, on_response = held[index]
            handle_queue.sender.post(partial(on_response, response=responses[index]), call)
        for reference in references[:2]:
            with pytest.raises(ActorDiedError, match="was lost during this call"):
                ray.get(reference, timeout=30)
        ray.get(references[2])
        assert register.read() == 3


class Reader:
    def copy(self, register):
        return register.read()


@pytest.mark.slow
@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_handle_that_finds_its_restored_pool_late_overtakes_no_call_of_another(in_transaction):
    with World(1, 1, environ={SWITCH: "1"}) as world:
        options = {"storage_path": world.disk.path, "pool": "p"}
        register = rayrdma.replicated(Register).options(name="register", **options).remote()
        reader = rayrdma.replicated(Reader).options(name="reader", **options).remote()
        restart_cluster(world)
        register.write(0)
        world.disk.slow(0.05)
        for value in range(1, 201):
            register.write.remote(value)
        assert (rayrdma.transaction((reader.copy, register))[0] if in_transaction else reader.copy(register)) == 200
