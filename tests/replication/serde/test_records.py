"""A record arrives as it was sent, and one of another release is completed or refused."""

import dataclasses
import sys

import attrs
import pytest

import rayrdma
from rayrdma.replication.serde.calls import pack
from rayrdma.replication.serde.values import load_received
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.versions  # constructors are read from bytecode


@dataclasses.dataclass
class Sometimes:
    tag: str = "x"
    notes: list = dataclasses.field(default_factory=list)

    def __init__(self, size):
        if size > 5:
            self.tag, self.notes = "big", []


@dataclasses.dataclass
class Always:
    tag: str = "x"

    def __init__(self, size):
        self.classify(size)

    def classify(self, size):
        if size > 5:
            self.tag = "big"
        else:
            self.tag = "small"


@pytest.mark.parametrize("size", [1, 9])
def test_a_field_that_a_constructor_sets_only_sometimes_arrives_as_it_was_sent(size):
    (received,), _ = load_received(pack([Sometimes(size)]))
    assert vars(received) == vars(Sometimes(size))


def test_a_field_that_a_constructor_always_computes_gets_no_default():
    with pytest.raises(AttributeError, match="lacks tag, which classify sets"):
        load_received(pack([Always.__new__(Always)]))


@pytest.fixture
def release(monkeypatch):
    """Return a function that replaces this module's class ``Item``, as a deployment would."""

    def define(decorator, **defaults):
        namespace = {"__module__": __name__, "__annotations__": dict.fromkeys(defaults, int), **defaults}
        cls = decorator(type("Item", (), namespace))
        monkeypatch.setattr(sys.modules[__name__], "Item", cls, raising=False)
        return cls

    return define


def test_an_item_with_slots_gets_its_new_field_after_a_restart(release):
    with SimulatedCluster() as cluster:
        queue = rayrdma.Queue(name="items")
        queue.put(release(attrs.define, size=0)(5))
        item = release(attrs.define, size=0, weight=9)
        cluster.restart()
        assert queue.get(timeout=1) == item(5, 9)
