"""A background pickle changes no member, whenever it finishes or fails."""

import itertools
import math
import random
import weakref
from contextlib import suppress
from pathlib import Path

import pytest

from rayrdma.framework.core.consensus.interface import TRANSACTION, Moment
from rayrdma.framework.core.pools import member_calls, member_table, members
from rayrdma.framework.core.pools.member_table import MAX_FORKS
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.laboratory.mutants.diff import read_patches
from tests.framework.core.pool_members import Led, replica
from tests.framework.core.pools.test_pool import Account, money, step
from tests.mutation import rejecting_missing_names
from tests.simulation.mutants.mutant import Mutant
from tests.simulation.test_execution_rules import install

SEEDS, STEPS = 20, 150
TICKS = itertools.count()


class Fork:
    def __init__(self, function, rng):
        self._intact = function()
        self._result, self._polls_left = self._intact * (rng.random() < 0.9), rng.randrange(8)

    def poll(self):
        self._polls_left -= 1
        return len(self._result) if self._polls_left < 0 else None

    def wait(self):
        self._result, self._polls_left = self._intact, 0  # a failed checkpoint has its own test
        return len(self._result)

    def result(self):
        self.wait()
        return self._result


@pytest.fixture(autouse=True)
def every_member_is_slow(monkeypatch):
    monkeypatch.setattr(members.Member, "is_costly", True)
    monkeypatch.setattr(member_calls, "COMMANDS_PER_MAINTENANCE", 3)


def run(seed):
    led, rng = Led(), random.Random(seed)
    pool, origins = led.pool, [led.make(Account(), atomic=True) for _ in range(3)]
    pool.in_background, balances = lambda function: Fork(function, rng), dict.fromkeys(origins, 0)

    def call(method, *args):  # bypasses the leader's checks, which would pickle in the foreground
        return unpack(pool.call(method, pack(args), Moment(led.time, 1, key=b"key")))

    for _ in range(STEPS):
        origin, action = rng.choice(origins), rng.randrange(10)
        if action == 0:
            with suppress(ValueError):
                call(f"take@{origin}", STEPS)
        elif action == 1:
            call(TRANSACTION, step((origin, "put", 1)))
            balances[origin] += 1
        elif action == 2:
            led.time += 2 * member_table.UNLOAD_AFTER_IDLE_NS * (rng.random() < 0.3)
        elif action == 3:
            (copy := replica()).machine.restore(pool.snapshot())
            assert money(copy, *origins) == [*balances.values()], "the balance"
        else:
            balances[origin] += 1
            assert call(f"put@{origin}", 1) == balances[origin], "the balance"
            if action < 7:
                (pool.pack_soon if action < 6 else pool.checkpoint)(pool.loaded[origin])
        assert not pool.execution.unreproduced, "the balance"
        assert pool.size == sum(record.size for record in pool.records.values())


@pytest.mark.slow
def test_rollbacks_snapshots_and_reloads_keep_every_call():
    for seed in range(SEEDS):
        run(seed)


class Clocked:
    def stamp(self):
        self.stamped = next(TICKS)
        return self.stamped

    def fail(self):
        raise ValueError


class EndlessFork(Fork):
    def __init__(self, function):
        self._intact, self._polls_left = function(), math.inf


def test_a_rollback_replays_no_call_from_before_a_checkpoint():
    led = Led()
    pool, origins = led.pool, [led.make(Clocked(), atomic=True) for _ in range(MAX_FORKS + 1)]
    pool.in_background, moment = EndlessFork, Moment(led.time, 1, key=b"key")
    for calls_during_a_routine_pickle in range(2):
        for origin in origins:
            for _ in range(1 + calls_during_a_routine_pickle):
                pool.call(f"stamp@{origin}", pack(()), moment)
                pool.pack_soon(pool.loaded[origin])
            pool.checkpoint(pool.loaded[origin])
        assert sum(bool(each.history.commands) for each in pool.loaded.values()) == MAX_FORKS, "the checkpoint"
        for origin in origins:
            stamped = pool.loaded[origin].value.stamped
            pool.call(f"fail@{origin}", pack(()), moment)
            assert pool.loaded[origin].value.stamped == stamped, "the checkpoint"


def test_after_a_failed_checkpoint_a_rollback_reports_a_call_that_it_cannot_repeat():
    led = Led()
    pool, origin = led.pool, led.make(Clocked(), atomic=True)
    pool.in_background, moment = lambda function: EndlessFork(list), Moment(led.time, 1, key=b"key")
    pool.call(f"stamp@{origin}", pack(()), moment)
    pool.checkpoint(pool.loaded[origin])
    pool.call(f"fail@{origin}", pack(()), moment)
    assert pool.execution.unreproduced == [(origin, "stamp")]


def test_removing_a_member_releases_its_fork():
    led, forks = Led(), weakref.WeakSet()
    pool, origin = led.pool, led.make(Account())

    def start(function):
        forks.add(fork := Fork(function, random.Random(0)))
        return fork

    pool.in_background = start
    pool.call(f"put@{origin}", pack((1,)), Moment(led.time, 1, key=b"key"))
    pool.pack_soon(pool.loaded[origin])
    assert forks
    pool.remove(origin)
    assert not forks


@pytest.mark.sampled
@pytest.mark.parametrize(
    "patch", read_patches(Path(__file__).with_name("background_pickles.diff")), ids=lambda each: each.name
)
def test_a_mutant_is_caught(patch, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    tests = {
        "the balance": test_rollbacks_snapshots_and_reloads_keep_every_call,
        "the checkpoint": test_a_rollback_replays_no_call_from_before_a_checkpoint,
    }
    with rejecting_missing_names(), pytest.raises(AssertionError, match=patch.told_by):
        tests[patch.told_by]()
