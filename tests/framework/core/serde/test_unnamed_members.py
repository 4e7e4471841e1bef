"""Enum members keep their meaning in the results that 0.5.0 has retained, and in a simulated primitive."""

import importlib
import sys

import pytest

import rayrdma
from rayrdma.framework.core.serde import enum_members
from rayrdma.testing import SimulatedCluster

SOURCE = """
import enum
class Status(enum.Enum):
    {} = range({})
class Orders:
    async def ship(self):
        return Status.SHIPPED
"""
WITHOUT_CLASS_STATEMENT = SOURCE.replace(
    "class Status(enum.Enum):\n    {} = range({})", 'Status = enum.Enum("Status", "{}")'
)


@pytest.fixture
def release(tmp_path, monkeypatch):
    def load(*names):
        (folder := tmp_path / "-".join(names)).mkdir()
        (folder / "statuses.py").write_text(SOURCE.format(", ".join(names), len(names)))
        monkeypatch.syspath_prepend(folder)
        sys.modules.pop("statuses", None)
        return importlib.import_module("statuses")

    yield load
    sys.modules.pop("statuses", None)


@pytest.mark.parametrize("source", [SOURCE, WITHOUT_CLASS_STATEMENT], ids=["class", "call"])
def test_a_retained_result_gets_its_names_from_the_actors_code(release, monkeypatch, source):
    monkeypatch.setitem(globals(), "SOURCE", source)
    with SimulatedCluster() as cluster:
        with monkeypatch.context() as earlier:
            earlier.setattr(enum_members, "_is_users", lambda _: False)
            orders = rayrdma.replicated(release("NEW", "SHIPPED").Orders).options(name="orders").remote()
            orders.ship.options(call_id="first")()
            cluster.restart()
            orders.ship()
        inserted = release("NEW", "PAID", "SHIPPED")
        assert orders.ship.options(call_id="first")() is inserted.Status.SHIPPED
        with pytest.raises(rayrdma.UsageError, match="result of the call 'first' without the names"):
            orders.upgrade(inserted.Orders)
        appended = release("NEW", "SHIPPED", "PAID")
        orders.upgrade(appended.Orders)
        assert orders.ship.options(call_id="first")() is appended.Status.SHIPPED


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_dict_finds_its_keys_after_the_test_has_imported_another_release(release, pool):
    with SimulatedCluster() as cluster:
        entries, old = rayrdma.Dict("entries", pool=pool), release("NEW", "SHIPPED").Status
        entries[old.SHIPPED] = old.NEW
        cluster.advance(1)
        new = release("PAID", "NEW", "SHIPPED").Status
        assert entries[new.SHIPPED] is new.NEW
        entries[new.SHIPPED] = 1
        assert entries.copy() == {new.SHIPPED: 1}
