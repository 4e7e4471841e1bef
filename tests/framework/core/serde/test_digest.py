from __future__ import annotations

import os
import pickle
import subprocess
import sys
from collections import OrderedDict
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import cloudpickle
import numpy
import pytest
from hypothesis import given

from rayrdma.framework.core.serde import digest as digests
from rayrdma.framework.core.serde.digest import digest
from tests.framework.core.states import STATES, Colour, Order, Point, Slots


@pytest.mark.slow
@given(STATES)
def test_a_copy_has_the_same_digest(state: Any) -> None:
    assert digest(pickle.loads(pickle.dumps(state))) == digest(state)


@pytest.fixture(scope="module")
def elsewhere() -> Iterator[list[subprocess.Popen[bytes]]]:
    """Two processes that hash text in different ways."""
    command = [sys.executable, "-m", "tests.framework.core.states"]
    root = Path(__file__).parents[4]
    others = [
        subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=root,
            env={**os.environ, "PYTHONHASHSEED": seed},
        )
        for seed in ("1", "2")
    ]
    yield others
    for other in others:
        other.communicate()
        assert other.returncode == 0


@pytest.mark.slow
@given(state=STATES)
def test_processes_that_hash_differently_give_the_same_digest(
    elsewhere: list[subprocess.Popen[bytes]], state: Any
) -> None:
    digests = set()
    for other in elsewhere:
        assert other.stdin
        assert other.stdout
        other.stdin.write(pickle.dumps(state).hex().encode() + b"\n")
        other.stdin.flush()
        digests.add(int(other.stdout.readline()))
    assert digests == {digest(state)}


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, 2),
        (1, 1.0),
        (1, True),
        (0.0, -0.0),
        ("a", b"a"),
        (None, "None"),
        ([1, 2], [2, 1]),
        ([1, 2], (1, 2)),
        ([[1], 2], [1, [2]]),
        ([[1, 2], [3]], [[1], [2, 3]]),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),  # a loop over it shows the order
        ({1, 2}, {1, 3}),
        ({Point(0, 1)}, {Point(0, 2)}),
        ([{1}, {2}], [{2}, {1}]),
        (Colour.RED, Colour.BLUE),
        (Decimal("1.0"), Decimal("1.00")),
        (Order("a"), Order("b")),
        (Order("a", Order("b", [1])), Order("a", Order("b", [2]))),
        (Slots(1), Slots(2)),
        (len, max),
        (Order, Point),
        (numpy.zeros(2), numpy.zeros((1, 2))),
        (numpy.zeros(2), numpy.zeros(2, int)),
        (numpy.array([None, "a"]), numpy.array([None, "b"])),
        ([[[[[[[1]]]]]], [[[[[[2]]]]]]], [[[[[[[2]]]]]], [[[[[[1]]]]]]]),
    ],
)
def test_what_a_program_can_tell_apart_has_two_digests(one: Any, other: Any) -> None:
    assert digest(one) != digest(other)


def test_not_a_number_is_equal_to_itself() -> None:
    assert digest([float("nan")]) == digest([float("nan")])


def test_it_does_not_count_whether_equal_parts_are_one_object() -> None:
    """A constant of a module is one object in a replica's state until the state comes from a snapshot."""
    shared, text = Order("a"), "".join(["a", "b"])
    assert digest([shared, shared, text, text]) == digest([Order("a"), Order("a"), "ab", "".join(["a", "b"])])


def test_where_an_array_lies_in_memory_does_not_count() -> None:
    assert digest(numpy.array([None, [1, 2]], object)) == digest(numpy.array([None, [1, 2]], object))
    square = numpy.arange(9).reshape(3, 3)
    assert digest(square.T[::2]) == digest(numpy.array([[0, 3, 6], [2, 5, 8]]))


class Person(Order):
    __hash__ = object.__hash__
    __eq__ = object.__eq__
    __repr__ = object.__repr__


def friends(names: str) -> list[Person]:
    """People who all know each other, by sets that hash them by where they lie in memory."""
    people = [Person(name) for name in names]
    for person in people:
        person.parts = {other for other in people if other is not person}
    return people


def test_objects_may_lead_back_to_each_other() -> None:
    assert digest(friends("abcdefghijklmnopqrstuvwxyz")) == digest(friends("abcdefghijklmnopqrstuvwxyz"))
    assert digest(friends("abc")) != digest(friends("abd"))
    state: list[Any] = [1]
    state.append({"again": state})
    copy = pickle.loads(pickle.dumps(state))
    assert digest(copy) == digest(state)
    copy[1]["again"] = [1, copy[1], 2]
    assert digest(copy) != digest(state)


def test_what_is_shared_at_every_level_is_looked_at_once() -> None:
    state: Any = ()
    for level in range(200):
        state = (level, state, state)
    assert digest(state) == digest(pickle.loads(pickle.dumps(state)))


class Tags(set):
    pass


def test_the_order_in_a_subclass_of_set_does_not_count() -> None:
    assert [*Tags([1, 9])] != [*Tags([9, 1])]
    assert digest(Tags([1, 9])) == digest(Tags([9, 1])) != digest(Tags([1, 8]))


def test_the_padding_in_an_array_does_not_count() -> None:
    import numpy

    dtype = numpy.dtype([("flag", "u1"), ("value", "f8")], align=True)
    zeroed, dirty = (numpy.full(2 * dtype.itemsize, byte, "u1").view(dtype) for byte in (0, 255))
    dirty["flag"] = dirty["value"] = 0
    assert digest(zeroed) == digest(dirty)
    dirty["value"] = 1
    assert digest(zeroed) != digest(dirty)


def test_an_instance_of_a_local_class_has_the_same_digest_in_another_process() -> None:
    class Local:
        pass

    state = [Local(), Local]
    script = f"import pickle, sys, {digest.__module__} as module; print(module.digest(pickle.load(sys.stdin.buffer)))"
    output = subprocess.check_output([sys.executable, "-c", script], input=cloudpickle.dumps(state))
    assert int(output) == digest(state)


@pytest.mark.parametrize("base", [object, dict, list, Exception, Slots, Decimal])
@pytest.mark.parametrize(
    "members",
    [
        {},
        {"__slots__": ("b",)},
        {"__getstate__": lambda self: 1},
        {"__getnewargs__": lambda self: (1,)},
        {"__reduce__": lambda self: (int, ())},
    ],
)
def test_the_shortcut_for_plain_instances_changes_no_digest(base, members, monkeypatch):
    kind = type("Kind", (type("Parent", (base,), members),), {})
    empty, filled = kind.__new__(kind), kind.__new__(kind)
    filled.a, filled.b = [empty], filled
    quick = digest(filled)
    monkeypatch.setattr(digests, "_names_if_plain", lambda kind: ())
    assert digest(filled) == quick


@pytest.mark.parametrize(
    "attributes", [OrderedDict(a=1), {"__getstate__": lambda: 1}, {"__reduce_ex__": lambda _: (int, ())}]
)
def test_the_shortcut_respects_an_instance_that_pickles_differently(attributes, monkeypatch):
    instance = type("Kind", (), {})()
    instance.__dict__ = attributes
    quick = digest(instance)
    monkeypatch.setattr(digests, "_names_if_plain", lambda kind: ())
    assert digest(instance) == quick
