"""A trial finds `set.pop` whatever the hashes of the elements are."""

import pickle

import pytest
from pydantic import BaseModel

from rayrdma.replication.executor.trial import largest_own_set, reorder


@pytest.mark.parametrize("size", [2, 3, 10, 100])
def test_a_copy_never_pops_the_same_element_as_the_actor(size):
    for variant in range(300):
        elements = {(variant, number) for number in range(size)}
        copy = pickle.loads(pickle.dumps(elements))
        popped = elements.pop()
        reorder(copy, elements)
        assert copy == {*elements, popped}
        assert copy.pop() != popped


def test_the_field_sets_of_models_are_no_reason_to_try_a_large_state():
    class Job(BaseModel):
        name: str
        tags: object

    assert largest_own_set([Job(name="a", tags=[])]) is None
    assert largest_own_set([Job(name="a", tags=set())]) == 0
    assert largest_own_set([Job(name="a", tags={1, 2, 3})]) == 3
