"""An atomic object beside a plain one, whose calls that raise are left out."""

from __future__ import annotations

from collections.abc import Iterator
from copy import deepcopy
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.framework.core.consensus.interface import READ_MOMENT, Moment
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.state_machine import atomic, unit
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.atomic import AtomicMachine
from rayrdma.framework.core.state_machine.context import random


class Bank:
    def __init__(self) -> None:
        self.accounts = {"a": 10, "b": 10, "c": 10}
        self.last: list[Any] = []

    def transfer(self, source: str, target: str, amount: int) -> int:
        self.last.append((source, random().random()))
        self.accounts[source] -= amount
        self.last.append(target)
        if self.accounts[source] < 0:
            raise ValueError(f"{source} has not {amount}")
        self.accounts[target] += amount
        return self.accounts[target]

    def balance(self, name: str) -> int:
        return self.accounts[name]


NAMES = st.sampled_from("abc?")
TRANSFERS = st.lists(st.tuples(NAMES, NAMES, st.integers(0, 8)), max_size=40)


@pytest.fixture(autouse=True, scope="module")
def few_are_kept() -> Iterator[None]:
    with patch.object(atomic, "COMMANDS_PER_CHECKPOINT", 3), patch.object(unit, "MIN_HISTORY_BYTES", 0):
        yield


@given(TRANSFERS, st.integers(1, 5), st.sets(st.integers(0, 40), max_size=3))
def test_what_raises_changes_nothing(transfers: list[tuple[Any, ...]], batch: int, restored: set[int]) -> None:
    """Replicas that begin with a later snapshot agree, also about random numbers."""
    machine, late, plain = AtomicMachine(Bank()), AtomicMachine(Bank()), ActorMachine(Bank())
    for number, arguments in enumerate(transfers):
        moment = Moment(number // batch, seed=1)
        if number % batch == 0 and number in restored:
            late.restore(machine.snapshot())
        before = deepcopy(plain.value)
        generator = plain.seeded_at, deepcopy(plain.generator)
        call = "transfer", pack(arguments), moment
        answers = {machine.call(*call), late.call(*call), plain.call(*call)}
        assert len(answers) == 1
        try:
            unpack(answers.pop())
        except (KeyError, ValueError):
            plain.restore(ActorMachine(before).snapshot())
            plain.seeded_at, plain.generator = generator
        assert digest(machine.value) == digest(late.value) == digest(plain.value)
        assert unpack(machine.call("balance", pack(("a",)), READ_MOMENT)) == plain.value.accounts["a"]
