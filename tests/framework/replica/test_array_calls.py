"""Calls with large arrays: how often a replica loads them, and what the log and its snapshots hold."""

import time
from collections import deque
from contextlib import suppress

import numpy as np
import pytest

import rayrdma
from rayrdma.framework.core.consensus import leader
from rayrdma.framework.core.consensus.leader import Leader
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.framework.core.state_machine import actor_machine

MB = 1_000_000
on_any_nodes = pytest.mark.parametrize("nodes", [pytest.param(n, marks=pytest.mark.world(nodes=n)) for n in (1, 3)])


class Stamped:
    def __init__(self):
        self.frames = np.zeros(MB, np.uint8)

    def __setstate__(self, state):
        vars(self).update(state)
        with suppress(rayrdma.UsageError):
            self.stamp = rayrdma.now()


class Buffer:
    def __init__(self, capacity=4):
        self.samples, self.weights = deque(maxlen=capacity), np.zeros(20_000)

    def add(self, sample):
        self.samples.append(sample)

    def has_stamp(self, sample):
        return hasattr(sample, "stamp")

    def increment(self, sample):
        sample += 1
        return int(sample[0])

    def step(self):
        self.weights += 1

    @rayrdma.read
    def totals(self):
        return [int(each.sum()) for each in self.samples], float(self.weights[0])


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "pool"])
def test_the_leader_loads_an_array_once(world, pool):
    buffer, sample = rayrdma.replicated(pool=pool)(Buffer).remote(), np.zeros(MB, np.uint8)
    assert [buffer.increment(sample) for _ in range(20)] == [1] * 20
    time.sleep(1)
    loads, load = [], actor_machine.ActorMachine._load_arguments

    def counting(machine, arguments, *args):
        if len(arguments) > MB and machine._tried is None and machine.execution.is_first:
            loads.append(arguments)
        return load(machine, arguments, *args)

    world.linker.patch(actor_machine.ActorMachine, "_load_arguments", counting)
    assert buffer.increment(sample) == 1
    assert len(loads) == 1


@pytest.mark.parametrize("pool", [None, "pool"])
def test_an_argument_that_reads_the_clock_is_loaded_in_its_call(world, pool):
    buffer = rayrdma.replicated(pool=pool)(Buffer).remote()
    assert buffer.has_stamp(Stamped())


@pytest.mark.slow
@on_any_nodes
@pytest.mark.parametrize("size", [100_000, MB, 5 * MB])
def test_the_ring_stays_small_and_a_restarted_replica_has_every_array(world, nodes, size):
    sizes, begin_slot = [], Leader.begin_slot
    world.linker.patch(Leader, "begin_slot", lambda *args: sizes.append(len(args[2])) or begin_slot(*args))
    world.linker.patch(leader, "MAX_RING_BLOB_BYTES", 16 * MB)
    buffer, count = rayrdma.replicated(Buffer).remote(), 24 * MB // size
    for value in range(count):
        buffer.add(np.full(size, value, np.uint8))
    assert max(sum(sizes[start : start + 256]) for start in range(len(sizes))) < 17 * MB + size
    for _ in range(2):
        world.kernel.kill(world.kernel.processes[buffer.status().leader.pid])
        assert buffer.totals()[0] == [value * size for value in range(count - 4, count)]
        time.sleep(5)


@pytest.mark.slow
def test_large_calls_postpone_the_next_copy_of_a_large_state(world):
    drafts, begin_draft = [], Snapshots.begin_draft
    buffer, sample = rayrdma.replicated(Buffer).remote(capacity=10), np.ones(MB, np.uint8)
    for _ in range(40):
        buffer.add(sample)
        time.sleep(0.02)
    world.linker.patch(Snapshots, "begin_draft", lambda snapshots: drafts.append(1) or begin_draft(snapshots))
    for _ in range(100):
        buffer.add(sample)
        time.sleep(0.02)
    assert 1 <= len(drafts) <= 3
