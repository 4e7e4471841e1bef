"""Which calls a leader checks, for stand-alone and pooled actors alike."""

import pickle
import random
from fractions import Fraction

import numpy
import pytest

from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.executor.budget import BURST_NS, WorkBudget
from rayrdma.framework.core.executor.check_policy import (
    is_cheap,
    may_jump_past,
    may_multiply,
    may_reach,
    record_check,
)
from rayrdma.framework.core.executor.commands import MethodInfo
from rayrdma.framework.core.serde.calls import pack, pack_exception
from rayrdma.framework.core.serde.digest import WorkMeter
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.background_copy import INSTANCE_COST_BYTES, copy_cost

KB, MB, SECOND = 1 << 10, 1 << 20, 10**9


def method(**fields):
    return MethodInfo("add", ("Table.add",), True, **fields)


@pytest.mark.parametrize(
    ("growths", "expected"),
    [
        ([10], [False, False, False]),
        ([500], [True, False, False]),
        ([200 * KB], [True, False, False]),
        ([100 * KB, 200 * KB], [True, True, False]),
        ([5 * MB], [True, True, True]),
        ([5 * MB, 5 * MB], [True, False, False]),
    ],
)
def test_a_method_that_adds_a_large_share_is_checked_again_unless_that_is_costly_and_steady(growths, expected):
    info = method(total_bytes=1_000)
    for growth in growths:
        record_check(info, pack(()), pack(()), growth)
    assert [may_multiply(info, *state) for state in [(KB, KB), (500 * KB, 8 * MB), (10 * MB, 10 * MB)]] == expected


@pytest.mark.parametrize(("added", "free", "expected"), [(1, MB, False), (1, KB, True), (10 * KB, 10 * KB, True)])
def test_a_call_near_the_limit_is_checked(added, free, expected):
    assert may_reach(method(), pack((bytes(added),)), MB, MB + free) == expected


@pytest.mark.parametrize(
    ("number", "size", "was_checked", "expected"),
    [
        (1, KB, False, True),
        (1, KB, True, False),
        (5_000, KB, True, True),
        (5_000, 10 * MB, False, False),
        (200 * MB, 10 * MB, True, True),
    ],
)
def test_the_further_checks_of_an_explicit_limit(number, size, was_checked, expected):
    command = "add", pack((number,)), Moment(1, 1)
    assert (
        may_jump_past(method(number=2_000, recheck_at_ns=SECOND * was_checked), command, size, size, 100 * MB)
        == expected
    )


def test_a_number_that_a_method_has_rejected_excuses_no_smaller_one():
    info = method(recheck_at_ns=SECOND)
    record_check(info, pack((10**10,)), pack_exception(ValueError()), 0)
    assert may_jump_past(info, ("add", pack((10**8,)), Moment(2, 2)), KB, KB, MB)


def test_dearer_work_comes_less_often():
    for seconds in 1, 5:
        spent = WorkBudget(WorkMeter())
        spent.charge(0, BURST_NS + seconds * SECOND)
        assert spent.available_ns == 200 * seconds * SECOND


class Row:
    pass


def test_the_cost_counts_instances_and_hardly_any_data():
    state = pickle.dumps([(Row(), Fraction(number)) for number in range(50)], 5)
    assert copy_cost(state) == pytest.approx(100 * INSTANCE_COST_BYTES, rel=0.25)
    assert copy_cost(pickle.dumps([{} for _ in range(80_000)], 5)) > MB
    assert copy_cost(pickle.dumps(random.Random(0).randbytes(500 * KB), 5)) < 501 * KB


@pytest.mark.parametrize(
    "make",
    [
        lambda n: [Row() for _ in range(n)],
        lambda n: [[each] for each in range(n)],
        lambda n: [*range(100 * n)],
        lambda n: {*range(100 * n)},
        lambda n: dict.fromkeys(range(100 * n)),
        lambda n: numpy.zeros(100 * n),
    ],
)
def test_a_state_is_cheap_only_if_it_has_few_objects_and_few_bytes(make):
    assert [is_cheap(ActorMachine(make(n))) for n in (100, 5_000)] == [True, False]
