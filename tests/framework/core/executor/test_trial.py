"""A trial finds `set.pop` whatever the hashes of the elements are."""

import pickle

import pytest

from rayrdma.framework.core.executor.trial import reorder


@pytest.mark.parametrize("size", [2, 3, 10, 100])
def test_a_copy_never_pops_the_same_element_as_the_actor(size):
    for variant in range(300):
        elements = {(variant, number) for number in range(size)}
        copy = pickle.loads(pickle.dumps(elements))
        popped = elements.pop()
        reorder(copy, elements)
        assert copy == {*elements, popped}
        assert copy.pop() != popped
