"""A slice of Arrow data costs its own size, and has the digest of its copies."""

import pickle
from decimal import Decimal

import pyarrow as pa
import pytest

from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.inputs import dump_result
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.core.serde.values import dump, load

ROWS = 5000


def column(item, arrow_type=None):
    return pa.array([None if row % 50 == 7 else item(row) for row in range(ROWS)], arrow_type)


def union(create, *offsets):
    return create(pa.array([0, 1] * (ROWS // 2), pa.int8()), *offsets, [column(int), column(str)])


COLUMNS = {
    "float": lambda: column(float),
    "bool": lambda: column(lambda row: row % 3 == 0),
    "null": lambda: pa.nulls(ROWS),
    "decimal": lambda: column(Decimal),
    "string": lambda: column(str),
    "string view": lambda: column(lambda row: str(row) * (row % 9), pa.string_view()),
    "list": lambda: column(lambda row: [str(row), None][: row % 3]),
    "list view": lambda: column(lambda row: [row] * (row % 3), pa.list_view(pa.int64())),
    "struct": lambda: column(lambda row: {"a": row, "b": [True]}),
    "map": lambda: column(lambda row: [("key", row)], pa.map_(pa.string(), pa.int64())),
    "dictionary": lambda: column(lambda row: str(row % 3)).dictionary_encode(),
    "extension": lambda: column(lambda row: [row, 1], pa.fixed_shape_tensor(pa.int64(), [2])),
    "run ends": lambda: column(lambda row: row // 3, pa.run_end_encoded(pa.int32(), pa.int64())),
    "sparse union": lambda: union(pa.UnionArray.from_sparse),
}


@pytest.mark.parametrize("kind", COLUMNS)
def test_a_slice_costs_its_own_size(kind):
    table = pa.table({"x": COLUMNS[kind]()}, metadata={"unit": "m"}).slice(1003, 10)
    for value in table, table.to_batches()[0], table["x"], table["x"].chunk(0):
        assert len(pack([value])) < 2000
        for data in pack_state(value), dump_result(value, None)[0], dump(value, "it"):
            assert len(data) < 2000
            assert b"ray." not in data
            assert load(data).equals(value)
    assert load(pack_state(table)).schema.metadata == {b"unit": b"m"}


@pytest.mark.parametrize("kind", COLUMNS)
def test_a_slice_and_its_copy_keep_equal_digests(kind):
    whole = COLUMNS[kind]()
    for start, size in (0, ROWS), (1, ROWS - 2), (0, 21), (3, 30), (8, 17), (13, 0):
        original = whole.slice(start, size)
        copy = load(pack_state(original))
        assert digest(copy) == digest(original) == digest(pickle.loads(pickle.dumps(original)))
        assert digest(copy[5:11]) == digest(original[5:11])
    assert kind == "null" or digest(whole[:9]) != digest(whole[1:10])


@pytest.mark.parametrize("values", [[1, None, 3, 4], [{"a": 1}, None, {"a": None}, {"a": 2}]])
def test_counting_the_nulls_of_a_slice_leaves_its_digest(values):
    array = pa.array(values * 5).slice(1, 3)
    before = digest(array)
    assert array.null_count == 1
    assert digest(array) == before != digest(pa.array(values * 5).slice(2, 3))
