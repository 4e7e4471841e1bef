"""An old record gets the value of a new field's factory only if every load would give it the same one."""

import importlib
import sys

import pytest

import rayrdma
from rayrdma.framework.core.serde.values import dump, load_received
from rayrdma.testing import SimulatedCluster

SOURCE = """
import dataclasses, datetime, random, time, uuid
import msgspec, pydantic

{header}
    id: str
    {field}

class Shop:
    def __init__(self):
        self.orders = [Order(id="a")]

    def add(self, order):
        self.orders.append(order)

    def first(self):
        return self.orders[0]
"""
MODEL = "class Order(pydantic.BaseModel):", "pydantic.Field"
DATACLASS = "@dataclasses.dataclass\nclass Order:", "dataclasses.field"
SLOTS = "@dataclasses.dataclass(frozen=True, slots=True)\nclass Order:", "dataclasses.field"
STRUCT = "class Order(msgspec.Struct):", "msgspec.field"
UUID = "lambda: uuid.uuid4().hex"
REFUSAL = "Order of another release lacks ref, whose default_factory is not repeatable; give it a constant"


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Returns a function that deploys the module, with a new field if it gets a factory."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def release(record, factory=""):
        field = factory and f"ref: object = {record[1]}(default_factory={factory})"
        (tmp_path / "factory_orders.py").write_text(SOURCE.format(header=record[0], field=field))
        sys.modules.pop("factory_orders", None)
        importlib.invalidate_caches()
        return importlib.import_module("factory_orders")

    yield release
    sys.modules.pop("factory_orders", None)


@pytest.mark.parametrize("record", [MODEL, DATACLASS, SLOTS, STRUCT], ids=["model", "dataclass", "slots", "struct"])
def test_a_caller_gets_only_a_repeatable_default(release, record):
    data = dump(release(record).Order(id="a"), "the order")
    for factory in UUID, "datetime.date.today", "lambda: int(time.time())", "lambda: random.random() < 2":
        release(record, factory)
        with pytest.raises(AttributeError, match=REFUSAL):
            load_received(data)
    release(record, "lambda: {'tags': [1]}")
    assert load_received(data).ref == {"tags": [1]}


def test_a_logged_argument_still_loads(release):
    data = dump(release(MODEL).Order(id="a"), "the order")
    assert load_received(data, release(MODEL, UUID).Shop).ref


@pytest.mark.parametrize("record", [MODEL, DATACLASS], ids=["model", "dataclass"])
@pytest.mark.parametrize("factory", [UUID, "datetime.date.today"])
def test_an_upgrade_and_a_read_name_the_field_and_lose_nothing(release, record, factory):
    with SimulatedCluster() as cluster:
        old = release(record)
        shop, items = rayrdma.replicated(old.Shop).remote(), rayrdma.Dict("items")
        items["a"] = old.Order(id="a")
        with pytest.raises(rayrdma.UsageError, match=r"Order\.ref is new, and its default_factory is not repeatable"):
            shop.upgrade(rayrdma.replicated(release(record, factory).Shop))
        cluster.restart()
        with pytest.raises(AttributeError, match=REFUSAL):
            items["a"]
        release(record, "lambda: 'none'")
        cluster.restart()
        assert items["a"].ref == "none"


class Sent:
    """Arrives as the value that an older job has pickled."""

    def __init__(self, data):
        self.data = data

    def __reduce__(self):
        return load_received, (self.data, Sent)


def test_a_new_call_with_an_old_argument_is_refused(release):
    with SimulatedCluster():
        old = release(MODEL)
        data = dump(old.Order(id="a"), "the order")
        shop = rayrdma.replicated(release(MODEL, UUID).Shop).remote()
        with pytest.raises(AttributeError, match=REFUSAL):
            shop.add(Sent(data))
