"""A state of many objects is not sampled, even if it is small in bytes."""

import time

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.executor.executor import Executor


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
def test_only_a_quick_state_is_sampled(world, pool, rows):
    def record(self, attempt):
        if attempt.digest is not None and attempt.info.method == "add":
            tried.append(attempt.info.calls)
        return original(self, attempt)

    tried, original = [], Executor._record
    world.linker.patch(Executor, "_record", record)
    table = rayrdma.replicated(pool=pool)(Table).remote(rows)
    for power in range(10):
        table.add(10**power)
    assert tried == ([1, 2, 4, 8] if rows == 10 else [])


@pytest.mark.slow
@pytest.mark.parametrize("first", [1, 1_000])
def test_a_number_that_is_a_size_is_still_checked(world, first):
    table = rayrdma.replicated(state_bytes=2 << 20)(Table).remote(30_000)
    for number in first, *[1] * 20:
        table.allocate(number)
    with pytest.raises(StateTooLarge):
        table.allocate(100_000)


class Audited:
    """A state whose audits use up the whole budget."""

    def __init__(self):
        self.rows = {key: [f"name {key:030}", [key]] for key in range(2_000)}
        self.free = {f"worker {key}" for key in range(100)}
        self.kept = []

    def act(self, is_large=False):
        self.kept.append(bytes(400_000 * is_large))

    def assign(self, is_wanted):
        self.kept.append(is_wanted and self.free.pop())


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "pool"])
def test_audits_displace_neither_trials_nor_the_checks_of_a_limit(world, pool):
    actor = rayrdma.replicated(pool=pool, state_bytes=400_000)(Audited).remote()
    actor.assign(False)
    for _ in range(20):
        actor.act()
        time.sleep(0.3)
    actor.assign(True)
    time.sleep(1)
    assert "Audited.assign" in actor.status().nondeterministic
    time.sleep(5)
    with pytest.raises(StateTooLarge):
        actor.act(is_large=True)
