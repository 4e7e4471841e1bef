"""A view of a state is bounded, and runs none of its code."""

import datetime
from collections import defaultdict
from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus
from types import SimpleNamespace

import numpy as np
import pytest
from msgspec import msgpack
from pydantic import BaseModel

from rayrdma import UsageError
from rayrdma.framework.core.inspection.state import StateView, read_state
from rayrdma.framework.core.inspection.values import describe
from rayrdma.framework.core.serde.calls import pack, unpack


@dataclass(slots=True)
class Item:
    price: Decimal


class Model(BaseModel):
    day: datetime.date


def view(value, path=""):
    return msgpack.decode(unpack(read_state(value, pack((path,)))), type=StateView)


@pytest.mark.parametrize(
    "value",
    [{"a": [1, 2.5, None, (True, b"x")]}, Item(Decimal(3)), Model(day="2020-01-02"), KeyError("k"), "\x1b\ud800"],
)
def test_an_ordinary_value_looks_like_its_repr(value):
    assert describe(value, 100) == repr(value)


def test_an_enum_and_an_array_are_summarized():
    assert describe([HTTPStatus.OK, np.zeros((99, 3))], 100) == "[HTTPStatus.OK, <ndarray of shape (99, 3)>]"


@pytest.mark.parametrize("base", [object, dict, list, str, int, float, Exception, Decimal])
def test_no_hook_runs(base):
    ran = []
    names = "__repr__", "__str__", "__len__", "__iter__", "__getitem__", "__getattribute__", "__bool__", "items"
    value = type("Hostile", (base,), dict.fromkeys(names, lambda *args: ran.append(args[1:])))()
    state = SimpleNamespace(part=value)
    assert view(state).entries[0].kind == view(state, "part").kind == "Hostile"
    assert not ran


def test_a_view_is_bounded():
    cycle = []
    cycle += [cycle] * 1000
    state = SimpleNamespace(text="x" * 10**7, cycle=cycle, number=10**9999, rows=dict.fromkeys(range(10**5)))
    assert len(msgpack.encode(view(state))) < 2_000
    assert (view(state, "rows").length, len(view(state, "rows").entries)) == (10**5, 100)


def test_a_path_reads_only_what_exists():
    state = SimpleNamespace(orders=defaultdict(list, {"a-17": [Item(Decimal(3))]}))
    assert view(state, "orders['a-17'][-1].price").value == "Decimal('3')"
    for path in (
        "orders['b']",
        "orders.clear()",
        "orders[[]]",
        "__class__",
        "orders['a-17'][1]",
        "a b",
        "\0",
        "x" * 9999,
    ):
        with pytest.raises(UsageError):
            view(state, path)
    assert [*state.orders] == ["a-17"]
