"""The search for sets."""

import sys
from collections import deque
from types import SimpleNamespace

from pydantic import BaseModel

from rayrdma.framework.core.serde.sets import MAX_SEARCHED_PARTS, has_own_set, sets_in


class Job(BaseModel):
    name: str
    tags: object


def test_each_set_is_found_once_and_the_nearest_first():
    shared = {1, 2}
    value = [SimpleNamespace(queue=deque([({3, 4}, shared)])), shared, shared, {5}, {"key": {6, 7}}]
    value += [value, value[0]]
    before = sys.getrefcount(shared)
    assert sets_in(value) == [{1, 2}, {6, 7}, {3, 4}]
    assert sys.getrefcount(shared) == before


def test_classes_functions_and_modules_are_not_searched():
    cls = type("Tagged", (), {"tags": {1, 2}})
    assert sets_in([cls, cls(), sys, lambda: cls.tags]) == []
    assert sets_in(None) == sets_in(3) == []


def test_the_field_sets_of_models_are_not_their_own():
    assert sets_in([Job(name="a", tags=[])]) == [{"name", "tags"}]
    assert not has_own_set([Job(name="a", tags=[]), Job(name="a", tags={1}), Job.__new__(Job)])
    assert has_own_set([Job(name="a", tags={1, 2})])


def test_a_set_beside_too_many_records_is_found():
    records = [[] for _ in range(MAX_SEARCHED_PARTS)]
    assert sets_in([[{1, 2}], records, [{3, 4}]]) in ([{1, 2}, {3, 4}], [{3, 4}, {1, 2}])
