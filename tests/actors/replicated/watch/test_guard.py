"""The guard under which a copy's coroutines run stops only their own code."""

import gc
import os

from rayrdma.actors.replicated.watch.guard import EffectGuard
from rayrdma.replication.consensus.interface import READ_MOMENT
from rayrdma.replication.state_machine.actor_machine import ActorMachine


class Resource:
    def __init__(self, path):
        self.path, self.cycle = path, self

    def __del__(self):
        os.mkdir(self.path)


class Allocating:
    def allocate(self):
        return len([[] for _ in range(10_000)])


def test_the_finalizer_of_an_unrelated_object_is_not_cut_short(tmp_path):
    machine = ActorMachine(Allocating())
    machine.execution.guard = EffectGuard(machine.execution)
    gc.collect()
    with machine.method_context(READ_MOMENT):
        Resource(tmp_path / "closed")
        assert machine.run_user_code(machine.value.allocate, (), {}) == 10_000
    gc.collect()
    assert (tmp_path / "closed").exists()
