"""Large arrays are packed and loaded with one copy each way, and arrive as they would under pickle's protocol 4."""

import pickle
import sys
import tracemalloc
from collections import OrderedDict
from operator import attrgetter

import numpy as np
import pytest

from rayrdma.framework.core.pools.members import POOLED_REF_MODULE, has_pooled_handle
from rayrdma.framework.core.serde.array_arguments import DataUnpickler
from rayrdma.framework.core.serde.calls import pack, small_object_bytes
from rayrdma.framework.core.serde.payloads import mentions
from rayrdma.framework.core.serde.state import is_smaller
from rayrdma.framework.core.serde.values import dump_state, load
from rayrdma.framework.core.state_machine.background_copy import is_slow_to_pickle

SIZE = 4_000_000


def copies(function, *args):
    """Return how many copies of `SIZE` bytes a call holds at its peak, rounded."""
    tracemalloc.start()
    try:
        function(*args)
        return round(tracemalloc.get_traced_memory()[1] / SIZE)
    finally:
        tracemalloc.stop()


def read_only(array):
    array.flags.writeable = False
    return array


GRID = np.arange(300 * 200).reshape(300, 200)
ARRAYS = {
    "plain": GRID,
    "fortran": np.asfortranarray(GRID),
    "strided": GRID[:, ::2],
    "reversed": GRID[::-1],
    "rows": GRID[100:],
    "one row": GRID.reshape(-1)[None, :],
    "broadcast": np.broadcast_to(1.5, (100_000,)),
    "swapped": GRID.astype(">i8"),
    "boolean": np.ones(70_000, bool),
    "complex": GRID * 1j,
    "dates": GRID.astype("datetime64[s]"),
    "records": np.ones(20_000, "i4,f8"),
    "objects": GRID.astype(object),
    "masked": np.ma.masked_less(GRID, 5),
    "small": np.arange(3),
    "scalar": np.array(3),
    "empty": np.zeros((0, 3)),
}


@pytest.mark.parametrize("is_writable", [True, False])
@pytest.mark.parametrize("name", ARRAYS)
def test_an_array_arrives_writable_and_unchanged(name, is_writable):
    array = ARRAYS[name].view() if is_writable else read_only(ARRAYS[name].view())
    (loaded, again), _ = load(pack((array, array)))
    expected = pickle.loads(pickle.dumps(array, 4))
    assert loaded is again
    assert (type(loaded), loaded.dtype, loaded.shape) == (type(expected), expected.dtype, expected.shape)
    for flag in "writeable", "aligned", "c_contiguous", "f_contiguous":
        assert getattr(loaded.flags, flag) == getattr(expected.flags, flag)
    assert np.array_equal(loaded, expected)
    assert not np.shares_memory(loaded, array)


@pytest.mark.parametrize("prepare", [np.asarray, read_only])
def test_an_array_is_copied_once_each_way(prepare):
    array = prepare(np.ones(SIZE, np.uint8))
    assert copies(pack, ({"frames": array},)) == 1
    assert copies(lambda data: DataUnpickler(data).load(), pack((array,))) == 1


@pytest.mark.parametrize("inspect", [dump_state, is_slow_to_pickle, lambda state: is_smaller(state, 2 * SIZE)])
def test_the_arrays_of_a_state_are_not_copied_to_inspect_it(inspect):
    assert copies(inspect, {"weights": np.ones(SIZE, np.uint8)}) == 0


def test_a_name_is_found_on_either_side_of_a_payload_but_not_in_it():
    payload = b"collections" * 10_000
    assert not mentions(pickle.dumps([payload, bytearray(payload), payload.decode()]), b"collections")
    for position in range(3):
        values = [payload, payload.decode()]
        values.insert(position, OrderedDict())
        for protocol in 2, 4, 5:
            assert mentions(pickle.dumps(values, protocol), b"OrderedDict")
    assert small_object_bytes(pack((np.ones(SIZE, np.uint8),))) < 1000


def test_a_class_of_the_script_travels_by_value_beside_a_large_array(monkeypatch):
    kind = type("Sample", (), {"__module__": "__main__"})
    monkeypatch.setattr(sys.modules["__main__"], "Sample", kind, raising=False)
    data = pack((GRID, kind()))
    monkeypatch.delattr(sys.modules["__main__"], "Sample")
    assert type(load(data)[0][1]).__name__ == "Sample"


def test_a_generator_is_no_plain_data_because_loading_it_draws_entropy():
    for value, is_plain in ([GRID, GRID[0, 0], OrderedDict()], True), ([GRID, np.random.default_rng(0)], False):
        (unpickler := DataUnpickler(pack((value,)))).load()
        assert unpickler.is_plain_data == is_plain


def test_a_tensor_arrives_as_it_does_with_pytorchs_own_pickle():
    torch = pytest.importorskip("torch", reason="needs PyTorch")
    grid, with_grad = torch.arange(60_000.0).reshape(300, 200), torch.ones(60_000)
    with_grad.grad = torch.ones(60_000)
    with torch.inference_mode():
        inferred = torch.ones(60_000)
    complex_grid, trainable = grid * 1j, grid.clone().requires_grad_()
    tensors = grid, grid.T, grid[100:], grid.bfloat16(), grid > 5, complex_grid.conj(), trainable, with_grad, inferred
    for tensor in *tensors, grid[:2], torch.nn.Parameter(grid):
        loaded, expected = load(pack((tensor,)))[0][0], pickle.loads(pickle.dumps(tensor))
        assert torch.equal(loaded, expected)
        for describe in (
            type,
            torch.Tensor.stride,
            torch.Tensor.is_inference,
            attrgetter("dtype", "requires_grad", "grad"),
        ):
            assert describe(loaded) == describe(expected)
        assert loaded.untyped_storage().resizable()
    assert copies(pack, (torch.ones(SIZE, dtype=torch.uint8),)) == 1
    (unpickler := DataUnpickler(pack((grid, grid[:2].clone())))).load()
    assert unpickler.is_plain_data


def test_a_pooled_handle_is_found_inside_a_large_nested_pickle():
    assert has_pooled_handle(pickle.dumps([bytes(SIZE) + POOLED_REF_MODULE]))
