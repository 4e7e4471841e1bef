"""The digest of a result depends on its value alone, even if it has cycles or shared containers."""

from types import SimpleNamespace

import numpy
import pytest

from rayrdma.framework.core.serde.result_digest import result_digest


def in_cycle(value):
    cycle = [value]
    cycle += [cycle, cycle]
    return cycle


def doubled(value):
    for _ in range(60):
        value = value, value
    return value


@pytest.mark.sampled
@pytest.mark.parametrize("wrap", [lambda value: [value], lambda value: SimpleNamespace(a=value), in_cycle, doubled])
def test_only_equal_values_have_equal_digests(wrap):
    def of(value):
        return result_digest(wrap(value))

    assert of([{1, 9}, "text", "text"]) == of([{9, 1}, "text", "TEXT".lower()])
    different = [1, 2], [2, 1], (1, 2), {1: 2}, b"a", b"b", numpy.zeros(2), numpy.zeros((1, 2)), numpy.ones(2)
    assert len({*map(of, different)}) == len(different)


def test_the_digests_that_are_stored_do_not_change():
    rows = [{"id": 1, "tags": {"a", "b", "c"}, "size": 0.5}, (None, b"data")]
    assert (result_digest(rows), result_digest(in_cycle(rows))) == (2975028067, 10260608056570717968)


@pytest.mark.parametrize("rows", [100, 2000])
def test_shared_rows_have_the_digest_of_equal_rows(rows):
    assert result_digest([[0] * 100] * rows) == result_digest([[0] * 100 for _ in range(rows)])
