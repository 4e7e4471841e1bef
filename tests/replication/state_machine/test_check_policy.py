"""Which calls a leader checks, for stand-alone and pooled actors alike."""

import pickle
import random
from fractions import Fraction

import pytest

from rayrdma.replication.consensus.interface import Moment
from rayrdma.replication.executor.check_policy import CHECK, MEASURE, SKIP, decide, needs_dry_run, record_check
from rayrdma.replication.executor.commands import MethodInfo
from rayrdma.replication.serde.calls import pack, pack_exception
from rayrdma.replication.state_machine.background_copy import INSTANCE_COST_BYTES, copy_cost

KB, MB, SECOND = 1 << 10, 1 << 20, 10**9
STATES = {"cheap": (KB, KB), "many objects": (500 * KB, 8 * MB), "large": (10 * MB, 10 * MB)}
"""The size and the cost of each kind of state."""
KNOWN = {"calls": 100, "number": 2_000, "bytes_per_call": 10, "total_bytes": 1_000, "recheck_at_ns": SECOND}
CASES = {
    # What differs from a known method; the call's argument; the free bytes; the decision for each of the states.
    "a known method": ({}, 1, 100 * MB, (SKIP, SKIP, SKIP)),
    "the first call": ({"calls": 1}, 1, 100 * MB, (CHECK, CHECK, SKIP)),
    "the count has doubled": ({"calls": 128}, 1, 100 * MB, (CHECK, SKIP, SKIP)),
    "the last check is old": ({"recheck_at_ns": 0}, 1, 100 * MB, (CHECK, SKIP, SKIP)),
    "a rising key": ({}, 5_000, 100 * MB, (CHECK, SKIP, SKIP)),
    "a possible size": ({}, 20 * MB, 100 * MB, (CHECK, CHECK, SKIP)),
    "a possible size beyond the limit": ({}, 200 * MB, 100 * MB, (CHECK, CHECK, MEASURE)),
    "growth that is new": ({"bytes_per_call": 500}, 1, 100 * MB, (CHECK, SKIP, SKIP)),
    "growth that multiplies the state": ({"bytes_per_call": 5 * MB}, 1, 100 * MB, (CHECK, CHECK, CHECK)),
    "a state near its limit": ({}, 1, KB, (MEASURE, MEASURE, MEASURE)),
    "arguments that reach the limit": ({}, bytes(10 * KB), 10 * KB, (MEASURE, MEASURE, MEASURE)),
}


def method(**fields):
    return MethodInfo("add", ("Table.add",), True, **fields)


@pytest.mark.parametrize("case", CASES)
def test_the_decision(case):
    fields, argument, free_bytes, expected = CASES[case]
    command = "add", pack((argument,)), Moment(1, 1)
    decisions = [
        decide(method(**KNOWN | fields), command, size, cost, size + free_bytes, MB) for size, cost in STATES.values()
    ]
    assert decisions == [*expected]


def test_a_busy_method_is_checked_at_first_and_then_a_few_times_a_second():
    info, checked = method(), []
    for number in range(1, 10_001):
        command = "add", pack((1,)), Moment(number * SECOND // 10_000, 1)
        info.count_call()
        if decide(info, command, KB, KB, MB, MB) is CHECK:
            record_check(info, command, b"", 0, KB)
            checked.append(number)
    assert checked == sorted([3, 2501, 5001, 7501, *(2**power for power in range(14))])


def test_a_number_that_a_method_has_rejected_excuses_no_smaller_one():
    info = method(**KNOWN)
    record_check(info, ("add", pack((10**10,)), Moment(1, 1)), pack_exception(ValueError()), 0, KB)
    assert decide(info, ("add", pack((10**8,)), Moment(2, 2)), KB, KB, MB, MB) is CHECK


@pytest.mark.parametrize(("cost", "calls"), [(KB, [1, 2, 4, 8]), (500 * KB, [1]), (MB, [])])
def test_the_dry_runs_of_a_read(cost, calls):
    assert [each for each in range(1, 10) if needs_dry_run(each, cost)] == calls


class Row:
    pass


def test_the_cost_counts_instances_and_hardly_any_data():
    state = pickle.dumps([(Row(), Fraction(number)) for number in range(50)], 5)
    assert copy_cost(state) == pytest.approx(100 * INSTANCE_COST_BYTES, rel=0.25)
    assert copy_cost(pickle.dumps([{} for _ in range(80_000)], 5)) > MB
    assert copy_cost(pickle.dumps(random.Random(0).randbytes(500 * KB), 5)) < 501 * KB
