"""The shortcut for ordinary instances saves Python calls, and bypasses no reducer."""

import copyreg
import sys

from rayrdma.framework.core.serde.instance import load_state, pack_state

ROWS = 5_000


def local_class():
    class Local:
        def __init__(self, content):
            self.content = content

    return Local


def test_an_instance_costs_one_python_call():
    row, events = local_class(), []
    table = local_class()([*map(row, range(ROWS))])
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        pack_state(table)
    finally:
        sys.setprofile(None)
    assert events.count("call") < 1.5 * ROWS


def test_a_reducer_that_is_registered_later_applies_to_every_instance(monkeypatch):
    row = local_class()
    table = local_class()([lambda: "needs cloudpickle", row(1), row(2)])
    pack_state(table)
    monkeypatch.setitem(copyreg.dispatch_table, row, lambda each: (str, (each.content,)))
    assert load_state(pack_state(table), type(table)).content[1:] == ["1", "2"]
