"""A read-only method has no log time, and must leave the state unchanged."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable
from copy import deepcopy
from functools import cached_property
from typing import Any

import pytest
from hypothesis import given

from rayrdma.framework.core.consensus.interface import READ_MOMENT, REFUSE
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.values import load
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.model.errors import UsageError
from tests.framework.core.state_machine.test_actor_machine import Account, call
from tests.framework.core.states import STATES


@pytest.mark.parametrize(("method", "source"), [("when", "now()"), ("draw", "random()")])
def test_a_read_has_no_time(method: str, source: str) -> None:
    with pytest.raises(UsageError) as error:
        call(ActorMachine(Account()), method, at=READ_MOMENT)
    assert str(error.value) == (f"a read-only method cannot call {source}; remove @rayrdma.read from the method")


class Shelf:
    def __init__(self, kept: Any) -> None:
        self.kept = kept
        self.made: list[Any] | None = None
        self.counts: dict[str, int] = defaultdict(int)

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"made": None}

    @cached_property
    def text(self) -> str:
        return repr(self.kept)

    def look(self) -> Any:
        self.made = [self.text, deepcopy(self.kept), *(self.kept if isinstance(self.kept, Iterable) else ())]
        return self.kept

    def count(self, name: str) -> int:
        return self.counts[name]


@given(STATES)
def test_a_read_that_changes_nothing_is_never_refused(state: Any) -> None:
    machine = ActorMachine(Shelf(state))
    assert machine.try_read("look", pack()) == b""
    call(machine, "look", at=READ_MOMENT)
    assert machine.try_read("look", pack()) == b""
    assert machine.digest() == ActorMachine(Shelf(state)).digest(), "cached values are not part of the digest"


class Prices:
    def __init__(self) -> None:
        self.price = 1
        self.told: list[int] = []

    @cached_property
    def _double(self) -> int:
        return 2 * self.price

    def look(self) -> int:
        return self._double

    def raise_price(self) -> list[int]:
        self.price += 1
        self.told.append(self._double)
        return self.told


def test_what_a_read_has_cached_is_not_there_for_a_method_that_writes() -> None:
    """A read executes on one replica only, so a value that it caches must not affect later writes."""
    reader, other = ActorMachine(Prices()), ActorMachine(Prices())
    assert call(reader, "look", at=READ_MOMENT) == 2
    other.restore(reader.snapshot())
    assert call(reader, "look", at=READ_MOMENT) == 2
    for told in [4], [4, 4]:  # a value that a write has cached is equal on all replicas, and is kept
        assert call(reader, "raise_price") == call(other, "raise_price") == told
        assert call(reader, "look", at=READ_MOMENT) == 4


def test_a_read_that_changes_the_object_is_refused() -> None:
    machine = ActorMachine(Shelf(1))
    with pytest.raises(
        UsageError, match=r"^Shelf.count is read-only but changes Shelf.counts; remove @rayrdma.read from it, or"
    ):
        call(machine, REFUSE, *load(machine.try_read("count", pack(("a",))))[0], at=READ_MOMENT)
    assert not machine.value.counts
    machine.value.counts["a"] = 3
    assert machine.try_read("count", pack(("a",))) == b""
    machine.value.kept = threading.local()
    assert machine.try_read("count", pack(("a",))) == b"", "the next write reports the lock"
