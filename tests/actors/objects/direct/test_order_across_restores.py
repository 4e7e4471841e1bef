"""A restore does not reorder the ``.remote()`` calls of a handle."""

import time

import pytest
import ray
from ray.exceptions import ActorDiedError

import rayrdma
from rayrdma.actors.objects.direct.ray_hooks import SWITCH
from rayrdma.testing.world.world import World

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
                ray.get(reference)
        assert ray.get(after) == register.read()
