"""Packing and loading a result does the work for a class once, and not for each instance."""

from types import SimpleNamespace

from rayrdma.framework.core.serde import pickling
from rayrdma.framework.core.serde.values import dump, load_own


def test_a_reducer_is_looked_up_once_for_each_pickle(monkeypatch):
    lookups = []
    monkeypatch.setattr(pickling, "has_serializer", lookups.append)
    records = [SimpleNamespace(number=number) for number in range(100)]
    for count in 1, 2:
        assert load_own(dump(records, "the result")) == records
        assert lookups.count(SimpleNamespace) == count


def test_loading_an_own_result_builds_no_class():
    built = []

    class Base:
        def __init_subclass__(cls):
            built.append(cls.__name__)

    class Record(Base):
        pass

    assert type(load_own(dump(Record(), "the result"))) is Record
    assert built == ["Record"]
