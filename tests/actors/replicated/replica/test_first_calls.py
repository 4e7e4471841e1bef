"""A state of many objects is checked in a method's first call only, even if it is small in bytes."""

import pytest

import rayrdma
from rayrdma.replication.consensus.interface import StateTooLarge
from rayrdma.replication.executor.executor import Executor


class Row:
    pass


class Table:
    def __init__(self, rows):
        self.rows, self.count = [Row() for _ in range(rows)], 0

    def allocate(self, number):
        self.rows.append(bytes(30 * number))

    def add(self, key=0):
        self.count += 1


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("rows", [10, 30_000])
def test_only_a_quick_state_is_checked_again(world, pool, rows):
    def execute_first(self, command):
        result = original(self, command)
        if command[0].startswith("add"):
            infos.append(self.describe(*command[:2])[0])
            has_digest.append(bool(result[1].state))
        return result

    infos, has_digest, original = [], [], Executor.execute_first
    world.linker.patch(Executor, "execute_first", execute_first)
    is_slow = rows > 10
    table = rayrdma.replicated(pool=pool)(Table).remote(rows)
    for _ in range(3):
        table.add()
    assert (infos[0].checks == 1) == is_slow
    assert has_digest == [True, not is_slow, not is_slow]  # the first call's trial has computed one
    table.add(1_000)  # this might be a size to allocate
    checks = infos[0].checks
    table.add(5_000), table.add(20_000)
    assert (infos[0].checks == checks) == is_slow


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, 1_000])
def test_a_number_that_is_a_size_is_still_checked(world, first):
    table = rayrdma.replicated(state_bytes=2 << 20)(Table).remote(30_000)
    for number in first, *[1] * 20:
        table.allocate(number)
    with pytest.raises(StateTooLarge):
        table.allocate(100_000)
