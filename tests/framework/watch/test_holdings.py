"""A change of a global through an alias inside the instance is refused, and other writes compare no table."""

import copy
import dataclasses
import logging
import sys
import types

import numpy as np
import pydantic
import pytest

from rayrdma.framework.core.state_machine.execution import Execution
from rayrdma.framework.watch.changes import Changes
from rayrdma.framework.watch.hook import ProfileHook
from rayrdma.framework.watch.outside_state import Contents

pytestmark = pytest.mark.versions
ROWS = {}
DEFAULTS = {"status": "new"}
SETTINGS = types.SimpleNamespace(limit=3, names=[*range(1000)])
VECTORS = np.ones((1000, 100))
logger = logging.getLogger(__name__)


@dataclasses.dataclass
class Cart:
    rows: object = None

    def attach(self, rows):
        self.rows = rows

    def load(self):
        self.rows = ROWS

    def tag(self):
        self.rows[1]["tags"].append(1)


class DefaultCart(Cart):
    def __init__(self):
        self.rows = ROWS


@dataclasses.dataclass
class FilledCart(Cart):
    rows: object = dataclasses.field(default_factory=lambda: dict(ROWS))


class ModelCart(pydantic.BaseModel):
    rows: object = pydantic.Field(default_factory=lambda: ROWS)

    def tag(self):
        self.rows[1]["tags"].append(1)


def new_cart():
    cart = Cart()
    cart.rows = ROWS
    return cart


def attach(cart, rows):
    cart.rows = rows


class Shop:
    def __init__(self):
        self.cart, self.carts = Cart(), {}

    def tag(self):
        self.cart.rows[1]["tags"].append(1)

    def tag_by_method(self):
        self.cart.tag()

    def _keep(self, rows):
        self.cart.rows = rows


def by_constructor(self):
    self.cart = Cart(rows=ROWS)


def by_default(self):
    self.cart = DefaultCart()


def by_factory(self):
    self.cart = new_cart()


def by_default_factory(self):
    self.cart = FilledCart()


def by_model(self):
    self.cart = ModelCart()


def by_attribute(self):
    self.cart.rows = ROWS


def by_local_variable(self):
    cart = Cart(ROWS)
    self.cart = cart


def by_shallow_copy(self):
    self.cart.rows = ROWS.copy()


def by_comprehension(self):
    self.cart.rows = {key: ROWS[key] for key in range(2)}


def by_loop(self):
    self.cart.rows = []
    for row in ROWS.values():
        self.cart.rows.append(row)


def by_literal(self):
    self.cart.rows = {1: {"tags": ROWS[1]["tags"]}}


def by_unpacking(self):
    self.cart.rows = {**ROWS}


def by_union(self):
    self.cart.rows = {}
    self.cart.rows |= ROWS


def by_fallback(self, rows=None):
    self.cart.rows = rows or ROWS


WAYS = {name: function for name, function in [*globals().items()] if name.startswith("by_")} | {
    "by_method": lambda self: self.cart.attach(ROWS),
    "by_loading": lambda self: self.cart.load(),
    "by_helper": lambda self: attach(self.cart, ROWS),
    "by_own_method": lambda self: self._keep(ROWS),
}


def fill(size, monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "ROWS", {n: {"price": n, "tags": []} for n in range(size)})


def verdict(shop, method):
    watch = ProfileHook(Execution())
    watch.run(type(shop), getattr(shop, method), (), {})
    return watch.undo_changes() or watch._execution.effect


@pytest.mark.parametrize("way", WAYS)
def test_a_change_through_a_nested_alias_is_undone(way, monkeypatch):
    for size in 3, 1000:
        fill(size, monkeypatch)
        shop = type("Outlet", (Shop,), {"__module__": __name__, "open": WAYS[way]})()
        shop.open()  # as in a replay, before this replica became the leader
        for method in "tag", "tag_by_method":
            assert verdict(shop, method).startswith("the global ROWS")
            assert not ROWS[1]["tags"]


class Tagged:
    def __init__(self, tags=[]):  # noqa: B006
        self.rows = {1: {"tags": tags}}


class Stocked(Shop):
    STOCK = {1: {"tags": []}}  # noqa: RUF012

    def by_self(self):
        self.cart = Cart(self.STOCK)


class NamedStock(Shop):
    def by_class(self):
        self.cart = Cart(Stocked.STOCK)


class DefaultStock(Shop):
    def by_default(self):
        self.cart = Tagged()


@dataclasses.dataclass
class CopiedCart:
    rows: object = dataclasses.field(default_factory=Stocked.STOCK.copy)


class CopiedStock(Shop):
    def by_copy(self):
        self.cart = CopiedCart()


class MovedStock(Shop):
    def by_draft(self):
        self.draft = Cart(Stocked.STOCK)

    def confirm(self):
        self.cart = self.draft


def test_so_is_one_through_an_alias_that_another_method_has_moved():
    (shop := MovedStock()).by_draft()
    shop.confirm()
    assert verdict(shop, "tag").startswith("Stocked.STOCK")
    assert not shop.cart.rows[1]["tags"]


@pytest.mark.parametrize(
    ("method", "label"),
    [
        (CopiedStock.by_copy, "the default of CopiedCart.rows"),
        (Stocked.by_self, "Stocked.STOCK"),
        (NamedStock.by_class, "Stocked.STOCK"),
        (DefaultStock.by_default, "the default"),
    ],
)
def test_so_is_one_of_a_class_attribute_or_a_default(method, label):
    method(shop := globals()[method.__qualname__.partition(".")[0]]())
    assert verdict(shop, "tag").startswith(label)
    assert not shop.cart.rows[1]["tags"]


NUMBERS = (number for number in range(100))


class Tickets:
    def __init__(self):
        self.tickets = []

    def draw(self):
        self.tickets.append(next(NUMBERS))

    def add(self):
        self.tickets.append(1)


def test_a_global_generator_refuses_only_the_method_that_names_it():
    assert not verdict(Tickets(), "add")
    assert verdict(Tickets(), "draw").startswith("the global NUMBERS")


class Orders:
    def __init__(self):
        self.orders = {}

    def create(self, key=1):
        row = ROWS[key]
        self.orders["a"] = {"price": row["price"], "limit": SETTINGS.limit, "tags": []}
        self.orders["b"] = copy.deepcopy(ROWS[key])
        self.orders["c"] = dict(DEFAULTS)
        self.catalog = Cart(ROWS)
        logger.info("%s of %s", self.orders, ROWS)

    def update(self):
        self.orders["a"]["tags"].append(1)


def test_an_update_compares_no_global_of_which_its_records_only_have_copies(monkeypatch):
    fill(1000, monkeypatch)
    (orders := Orders()).create()
    monkeypatch.setattr(Contents, "has_same_items", lambda _: pytest.fail("a table was compared"))
    assert not verdict(orders, "update")


class Totals:
    def __init__(self):
        self.total, self.rows, self.cart = 0, {}, None

    def add_number(self):
        self.total += VECTORS[1, 0]

    def copy_row(self):
        self.rows[1] = dict(ROWS[1])
        self.rows[2] = ROWS[1].copy()
        self.rows[3] = {**ROWS[1], "count": 0}

    def wrap_row(self):
        self.cart = Cart(ROWS[1])

    def update(self, amount=2):
        self.total += amount
        self.rows[1]["price"] = 2
        self.rows[1]["price"] += 1
        self.cart.is_paid = True


def test_nor_does_a_change_of_a_new_value_that_was_built_from_a_large_global(monkeypatch):
    fill(1000, monkeypatch)
    totals = Totals()
    monkeypatch.setattr(Changes, "_compare", lambda *_, **__: pytest.fail("a table was compared"))
    for method in "add_number", "copy_row", "wrap_row", "update":
        assert not verdict(totals, method)
