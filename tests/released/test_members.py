"""The Enum members that a primitive of 0.5.0 holds by number get their names when it is first opened."""

import enum
import sys
from types import ModuleType

import pytest

import rayrdma


@pytest.mark.parametrize("name", ["alone", "pooled"])
def test_a_member_that_is_inserted_later_changes_no_stored_one(unpack, simulated_cluster, monkeypatch, name):
    monkeypatch.setitem(sys.modules, "statuses", module := ModuleType("statuses"))
    storage = unpack("8daa4824/members", "storage")
    module.Status = enum.Enum("Status", "NEW SHIPPED", module="statuses")
    entries = rayrdma.Dict(name, storage_path=storage)
    assert entries["order"] is module.Status.SHIPPED
    module.Status = enum.Enum("Status", "NEW PAID SHIPPED", module="statuses")
    simulated_cluster.restart()
    assert entries["order"] is module.Status.SHIPPED
