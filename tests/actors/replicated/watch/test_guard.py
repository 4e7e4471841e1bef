"""The guard under which a copy's coroutines run stops only their own code."""

import gc
import os
import sys
from contextlib import suppress

from rayrdma.actors.replicated.watch.guard import EffectGuard
from rayrdma.replication.consensus.interface import READ_MOMENT
from rayrdma.replication.coroutines.event_loop.tasks import Discarded
from rayrdma.replication.state_machine.actor_machine import ActorMachine


class Resource:
    def __init__(self, path):
        self.path, self.cycle = path, self

    def __del__(self):
        os.mkdir(self.path)


class Allocating:
    def allocate(self):
        return len([[] for _ in range(10_000)])

    def clean_up(self):
        self.load = os.getloadavg()


def test_the_finalizer_of_an_unrelated_object_is_not_cut_short(tmp_path):
    machine = ActorMachine(Allocating())
    machine.execution.guard = EffectGuard(machine.execution)
    gc.collect()
    with machine.method_context(READ_MOMENT):
        Resource(tmp_path / "closed")
        assert machine.run_user_code(machine.value.allocate, (), {}) == 10_000
    gc.collect()
    assert (tmp_path / "closed").exists()


def test_a_copy_that_is_discarded_inside_a_hook_has_no_effect():
    machine = ActorMachine(Allocating())
    machine.execution.guard, discards = EffectGuard(machine.execution), []

    def collect_garbage(*_):
        sys.setprofile(None)
        with machine.method_context(READ_MOMENT), suppress(Discarded):
            discards.append(1)
            machine.run_user_code(machine.value.clean_up, (), {})

    sys.setprofile(collect_garbage)
    Allocating().allocate()
    assert (discards, vars(machine.value)) == ([1], {})
