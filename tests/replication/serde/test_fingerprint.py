"""A copy of a state has the same fingerprint, and a different state has another."""

from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from functools import cached_property

import numpy as np
import pytest

from rayrdma.replication.serde.fingerprint import fingerprint
from rayrdma.replication.serde.instance import load_state, pack_state

LIMIT = 1 << 20


@dataclass
class Holder:
    value: object

    @cached_property
    def cached(self):
        return 0


def with_history(number):
    numbers = {*range(0, 100_000, 64)}
    numbers -= {*range(0, 99_000, 64)}
    numbers.add(number)
    return numbers


@pytest.mark.parametrize(
    "build",
    [
        lambda number: {"rows": [[number, "text", 0.5]]},
        lambda number: dict.fromkeys([-1, -2][:: 2 * number + 3]),
        lambda number: [1, 1.0][number],
        lambda number: [int, Holder][number],
        lambda number: [lambda: 1, lambda: 2][number],
        lambda number: defaultdict(lambda: number),
        lambda number: deque([OrderedDict(key=Holder(number))]),
        lambda number: np.arange(10) * number,
        lambda number: np.zeros((-number, 3 + number)),
        with_history,
    ],
)
def test_a_fingerprint_follows_the_content(build):
    state = Holder(build(-1))
    copy = load_state(pack_state(state), Holder)
    assert b"" != fingerprint(state, LIMIT) == fingerprint(copy, LIMIT) != fingerprint(Holder(build(-2)), LIMIT)


def test_a_cached_value_counts():
    state = Holder(0)
    state.cached = 1
    assert fingerprint(state, LIMIT) != fingerprint(Holder(0), LIMIT)


def test_it_does_not_matter_which_strings_are_shared():
    assert fingerprint(Holder([str(100)] * 2), LIMIT) == fingerprint(Holder([str(100), str(100)]), LIMIT)


def test_a_part_may_refer_to_the_instance():
    state = Holder(None)
    state.value = [Holder(state)]
    assert fingerprint(state, LIMIT)


def test_a_cycle_or_a_widely_shared_part_has_no_fingerprint():
    cycle, shared = [], []
    cycle.append(cycle)
    for _ in range(40):
        shared = [shared, shared]
    assert fingerprint(Holder(cycle), LIMIT) == fingerprint(Holder(shared), LIMIT) == b""
