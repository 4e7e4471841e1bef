"""Which calls run without the hook, and which large values are not compared. Both depend on Python's bytecode."""

import bisect
import functools
import random
import sys

import pytest

from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.watch import hook
from rayrdma.framework.watch.outside_state import Contents

pytestmark = pytest.mark.versions
LIMIT = 10
PRICES = dict.fromkeys(range(1000), 1)
ROWS = {n: {"price": n} for n in range(1000)}
BOUNDS = [*range(1000)]


def look_up(table, key):
    return table[key]


def row_of(key):
    return ROWS[key]


@functools.cache
def configuration():
    return {"price": 1}


def increase(table, key):
    table[key] += 1


class Address:
    def __radd__(self, number):
        return id(self)

    __add__ = __radd__


class Shop:
    def __init__(self):
        self.n, self.orders, self.address = 0, {"a": {}}, Address()

    @property
    def computed(self):
        return id(self)

    def add(self, n):
        self.n += n
        return self.n

    def bounded(self, n):
        if self.n + n > LIMIT:
            raise ValueError(f"{n} is too much")
        self.n = max(self.n, n)

    def loop(self, n):
        total = 0
        for each in range(n):
            total += each * each
        return total

    def through_property(self, n):
        return self.computed + n

    def through_attribute(self, n):
        return self.address + n

    def through_default(self, n, other=Address()):  # noqa: B008
        return n + other

    def through_alias(self, n):
        other = self
        return other.computed

    def through_builtin(self, n):
        return id(n)

    def flat_lookup(self, n):
        order = self.orders.copy()["a"]
        order[n] = PRICES[1] + PRICES.get(n, 0) + (n in PRICES) + len(PRICES)

    def lookup_in_a_row(self, n):
        row = ROWS[1]
        self.orders.copy()["a"][n] = row["price"]

    def lookup_by_a_helper(self, n):
        order = self.orders["a"]
        order[n] = look_up(ROWS, n)["price"] + bisect.bisect(BOUNDS, n)

    def change_by_a_helper(self, n):
        increase(look_up(ROWS, n), "price")

    def change_through_self(self, n):
        self.prices = PRICES
        self.prices[n] += 1

    def select(self, n):
        self.selected = [None]
        self.selected.append(ROWS[n])

    def change_of_a_kept_row(self, n):
        self.selected[-1]["price"] += n

    def find(self, n):
        self.found, self.configuration = self._find(n), configuration()

    def _find(self, n):
        return row_of(n)

    def change_of_a_found_row(self, n):
        self.found["price"] += n

    def change_of_a_row_in_a_helper(self, n):
        increase(self.found, "price")

    def change_of_a_cached_result(self, n):
        self.configuration["price"] += n

    @property
    def rows(self):
        return ROWS

    def change_through_a_property(self, n):
        self.rows[n]["price"] += 1

    def sample(self, n):
        self.orders["a"][n] = random.sample(BOUNDS, 2)


def run(method, argument=1, watch=None):
    """Return what the hook has flagged or refused."""
    watch = watch or hook.ProfileHook(Execution())
    watch.run(Shop, getattr(Shop(), method), (argument,), {})
    return watch.undo_changes() or watch._execution.effect


@pytest.mark.parametrize("method", ["add", "bounded", "loop"])
def test_a_method_that_only_computes_with_numbers_needs_no_hook(method, monkeypatch):
    monkeypatch.setattr(hook, "run_with_hook", lambda *_: pytest.fail("the hook was installed"))
    assert not run(method)


@pytest.mark.parametrize("way", ["property", "attribute", "default", "alias", "builtin", "argument"])
def test_a_similar_method_that_reaches_other_code_is_watched(way):
    assert (run("add", Address()) if way == "argument" else run(f"through_{way}")) == "calls id"


@pytest.mark.parametrize("method", ["flat_lookup", "lookup_in_a_row", "lookup_by_a_helper", "sample"])
def test_reading_a_large_table_does_not_compare_it(method, monkeypatch):
    monkeypatch.setattr(Contents, "has_same_items", lambda _: pytest.fail("the table was compared"))
    assert not run(method)


@pytest.mark.parametrize("method", ["change_by_a_helper", "change_through_self", "change_through_a_property"])
def test_a_change_of_a_large_table_is_undone(method, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "PRICES", PRICES.copy())
    monkeypatch.setitem(ROWS, 1, {"price": 1})
    assert run(method).startswith("the global")
    assert (ROWS[1], PRICES[1]) == ({"price": 1}, 1)


@pytest.mark.parametrize("kept", ["kept_row", "found_row", "row_in_a_helper", "cached_result"])
def test_a_change_of_a_value_that_an_earlier_call_has_kept_is_undone(kept, monkeypatch):
    monkeypatch.setitem(ROWS, 1, {"price": 1})
    shop, watch = Shop(), hook.ProfileHook(Execution())
    shop.select(1)  # as in a replay, before this replica became the leader
    shop.find(1)
    watch.run(Shop, getattr(shop, f"change_of_a_{kept}"), (1,), {})
    assert watch.undo_changes().startswith("the global")
    assert ROWS[1] == configuration() == {"price": 1}


def test_what_other_code_has_changed_in_a_large_table_is_neither_blamed_on_a_call_nor_undone(monkeypatch):
    watch = hook.ProfileHook(Execution())
    assert not run("lookup_by_a_helper", watch=watch)
    monkeypatch.setitem(ROWS, 2, {"price": -1})
    assert run("change_by_a_helper", 2, watch)
    assert ROWS[2] == {"price": -1}
