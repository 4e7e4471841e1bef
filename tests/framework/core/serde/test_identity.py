"""What pickle loses without an error is kept in the copies of a state, or causes a warning that names it."""

from collections import Counter, defaultdict

import pytest
from ray.util.metrics import Gauge

from rayrdma.framework.core.serde.conversion import SerializedInstance
from rayrdma.framework.core.serde.instance import load_state, pack_state
from rayrdma.framework.core.serde.refusals import tolerating_resources
from rayrdma.framework.core.serde.state import dump_with_code
from rayrdma.framework.core.serde.values import load


class Unset:
    pass


MISSING, UNSET, NEVER_COMPARED = object(), Unset(), Unset()
SCRIPT = """
MISSING = object()

class Cell:
    def clear(self):
        self.value = MISSING

    def is_clear(self):
        return self.value is MISSING
"""


class Cell:
    EMPTY = object()

    def __init__(self, *values):
        self.values = [*values]

    def is_unset(self):
        return self.values[0] is UNSET

    def kinds(self):
        return ["missing" if each is MISSING else "empty" if each is self.EMPTY else "other" for each in self.values]


def local_class():
    """Return a class that is pickled by value, as a script's class is, with its own copy of the globals."""
    namespace = {"__name__": "__main__"}
    exec(SCRIPT, namespace)
    return namespace["Cell"]


COPIES = pytest.mark.parametrize(
    "copied",
    [
        lambda value: load(dump_with_code(value)),
        lambda value: load_state(pack_state(value), type(value)),
        lambda value: SerializedInstance(value, type(value)).rebuild(),
    ],
    ids=["snapshot", "record", "upgrade"],
)


@COPIES
def test_a_sentinel_keeps_its_identity(copied):
    token = object()
    cell = copied(copied(Cell(MISSING, Cell.EMPTY, token, token)))
    assert cell.kinds() == ["missing", "empty", "other", "other"]
    assert cell.values[2] is cell.values[3] is not token


@COPIES
def test_a_sentinel_of_a_script_keeps_its_identity(copied):
    (cell := local_class()()).clear()
    assert copied(copied(cell)).is_clear()


def test_a_sentinel_of_a_script_survives_that_its_class_is_loaded_again():
    (cell := local_class()()).clear()
    code, copied = dump_with_code(type(cell)), load(dump_with_code(cell))
    assert load(code) is type(copied)  # and its methods now have new globals
    assert copied.is_clear()


def test_an_upgrade_of_a_script_keeps_its_sentinel():
    (cell := local_class()()).clear()
    old = SerializedInstance(cell, new_version := local_class())
    load(dump_with_code(new_version))
    assert old.rebuild().is_clear()


def test_a_sentinel_that_an_upgrade_removes_becomes_a_new_object():
    (value,) = SerializedInstance(Cell(Cell.EMPTY), Unset).rebuild().values
    assert type(value) is object
    assert value is not Cell.EMPTY


def test_a_sentinel_that_could_get_attributes_causes_a_warning():
    pack_state(Cell(Unset(), NEVER_COMPARED))
    with (
        tolerating_resources(),
        pytest.warns(UserWarning, match=r"^Cell.values\[0\] is not copied .*: it is UNSET, .* UNSET = object\(\)$"),
    ):
        pack_state(Cell(UNSET))


def test_closures_that_share_a_variable_cause_a_warning_if_one_assigns_it():
    count, step = 0, 1

    def add():
        nonlocal count
        count += step

    pack_state(Cell(add, lambda: step))
    with (
        tolerating_resources(),
        pytest.warns(UserWarning, match=r"^Cell.values\[1\] is not copied .* nonlocal variable count .* in self$"),
    ):
        pack_state(Cell(add, lambda: count))


class Tally(Counter):
    pass


class Groups(defaultdict):
    pass


@COPIES
def test_a_subclass_of_counter_or_defaultdict_keeps_its_attributes(copied):
    tally, groups = Tally("aab"), Groups(list, a=[1])
    tally.limit, groups.limit = 5, 6
    tally, groups, plain = copied(Cell(tally, groups, Tally("c"))).values
    assert (tally, tally.limit, plain) == ({"a": 2, "b": 1}, 5, {"c": 1})
    assert (groups["b"], groups, groups.limit) == ([], {"a": [1], "b": []}, 6)


@COPIES
def test_a_metric_of_ray_keeps_its_default_tags(copied):
    gauge = Gauge("level", tag_keys=("site",)).set_default_tags({"site": "a"})
    (copy,) = copied(Cell(gauge)).values
    assert copy.info == gauge.info


class Private:
    def __init__(self):
        self.handler = self.__handle

    def __handle(self):
        return self


@COPIES
def test_a_bound_private_method_is_kept(copied):
    (copy,) = copied(Cell(Private())).values
    assert copy.handler() is copy
