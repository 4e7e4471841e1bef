"""A rollback compares the results of the calls that it replays, whatever their size."""

import pytest

from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.unit import MAX_HISTORY_BYTES


class Members:
    def __init__(self):
        self.ids = {*range(0, 200_000, 37)}
        for each in range(37 * 200, 200_000, 37):  # the table stays large, so a copy has another order
            self.ids.remove(each)

    def show(self):
        return {"members": self.ids}

    def rank(self):
        self.ranking = list(self.ids)
        return self.ranking

    def export(self):
        return bytes(MAX_HISTORY_BYTES // 4)

    def fail(self):
        raise KeyError


def after(*methods):
    machine = AtomicMachine(Members())
    for seed, method in enumerate(methods):
        machine.call(method, pack(), Moment(1, seed, key=b"key"))
    return machine


@pytest.mark.parametrize(("method", "unreproduced"), [("show", []), ("rank", [("", "rank")])])
def test_the_order_of_a_list_counts_but_not_that_of_a_set(method, unreproduced):
    assert after(method, "fail").execution.unreproduced == unreproduced


def test_large_results_do_not_pile_up():
    assert len(after(*["export"] * 10).history.commands) <= 4
