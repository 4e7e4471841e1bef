"""Several commands in one round trip."""

import time

import pytest
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.caller.sessions.connections import new_nonce
from rayrdma.framework.core.client.pipeline import MAX_GROUP_BYTES
from rayrdma.framework.core.consensus.entries import Open
from rayrdma.framework.core.serde.calls import pack


class Notes:
    def __init__(self):
        self.sizes = []

    def add(self, data):
        self.sizes.append(len(data))
        return len(self.sizes)

    def all(self):
        return self.sizes


@pytest.fixture
def notes(world):
    return rayrdma.replicated(Notes).remote()


def add_together(notes, *sizes):
    return [*map(result, notes._info.callers.call_together([("add", pack((bytes(size),))) for size in sizes], 5))]


def test_small_commands_share_a_slot_and_large_ones_keep_their_place(notes):
    add_together(notes, 0, 0)
    before = notes.status().applied
    assert add_together(notes, *range(10)) == [*range(3, 13)]
    assert notes.status().applied - before <= 2  # an audit may follow
    sizes = [1, 2, 3 * MAX_GROUP_BYTES, 4, MAX_GROUP_BYTES // 2, MAX_GROUP_BYTES // 2, 5]
    assert (add_together(notes, *sizes), notes.all()[12:]) == ([*range(13, 20)], sizes)


@pytest.mark.slow
def test_a_group_continues_in_a_new_session_if_the_idle_one_has_expired(notes):
    add_together(notes, 1, 2)
    with notes._info.callers.borrow() as client:
        for _ in range(notes._info.spec.shape.sessions):
            client.ask(Open(new_nonce()))
    assert (add_together(notes, 3, 4), notes.all()) == ([3, 4], [1, 2, 3, 4])


def test_a_group_that_timed_out_does_not_execute_after_a_later_one(notes, world):
    add_together(notes, 1, 2)
    replicas = [world.kernel.processes[replica.pid] for replica in notes.status().replicas.values()]
    for process in replicas:
        world.kernel.pause(process)
    with pytest.raises(GetTimeoutError):
        add_together(notes, 3, 4)
    for process in replicas:
        world.kernel.resume(process)
    add_together(notes, 5, 6)
    time.sleep(1)
    assert notes.all() in ([1, 2, 5, 6], [1, 2, 3, 4, 5, 6])
