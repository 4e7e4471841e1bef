"""A method that depends on the order of a set survives a restore, also if its state is too costly for other trials."""

from dataclasses import dataclass

import pytest

import rayrdma

pytestmark = pytest.mark.slow


@dataclass
class Row:
    number: int


class Slots:
    def __init__(self, rows):
        self.rows = rows
        self.free = set()
        self.taken = []

    def fill(self):
        self.free |= set(range(1000))
        for number in range(1000):  # the table stays large, so a copy has another order
            if number % 37:
                self.free.discard(number)

    def take_all(self):
        self.taken.extend(self.free)
        self.free.clear()

    def take_one(self):
        if self.free:
            self.taken.append(self.free.pop())

    def all_taken(self):
        return self.taken


def check_restore(simulated_cluster, slots, method):
    simulated_cluster.advance(2)
    assert [*slots.status().nondeterministic] == [method]
    taken = slots.all_taken()
    simulated_cluster.restart()
    assert slots.all_taken() == taken


@pytest.mark.parametrize("pool", [None, "shared"])
def test_a_call_that_empties_the_set_of_a_large_state_is_tried(simulated_cluster, pool):
    rows = [f"{number:01000}" for number in range(1300)]
    slots = rayrdma.replicated(pool=pool)(Slots).options(name="slots").remote(rows)
    slots.fill()
    simulated_cluster.advance(1)
    slots.take_all()
    check_restore(simulated_cluster, slots, "Slots.take_all")


def test_a_method_whose_first_call_found_no_set_is_tried_again(simulated_cluster):
    slots = rayrdma.replicated(Slots).options(name="slots").remote([*map(Row, range(4500))])
    slots.all_taken()
    slots.take_one()
    slots.fill()
    for _ in range(8):
        slots.take_one()
    check_restore(simulated_cluster, slots, "Slots.take_one")
