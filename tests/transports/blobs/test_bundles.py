"""Large values become blobs, and load as they would from an ordinary pickle."""

import pickle
import random

import msgspec
import numpy as np
import pytest
from blake3 import blake3

from rayrdma.framework.core.consensus.entries import Batch, Command, Outcome, read_batch
from rayrdma.framework.core.serde.array_arguments import RESULT_REDUCERS
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.core.serde.values import dump, load
from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.blob import MAX_BLOB_BYTES, MIN_BLOB_BYTES, blob_in_heap, id_of
from rayrdma.transports.blobs.bundle import BUNDLE_PREFIX, by_name, with_blobs, with_old_ids
from rayrdma.transports.blobs.records import encode_record

DATA = random.Random(0).randbytes(2 * MIN_BLOB_BYTES)


def array():
    return np.frombuffer(DATA, np.uint8).copy()


class KeepsItsBuffer:
    def __init__(self, data):
        self.data = data

    def __reduce_ex__(self, protocol):
        return KeepsItsBuffer, (pickle.PickleBuffer(self.data) if protocol >= 5 else self.data,)


VALUES = {
    "array": array,
    "read-only array": lambda: np.frombuffer(DATA, np.uint8),
    "transposed array": lambda: array().reshape(64, -1).T,
    "bytes": lambda: DATA,
    "bytearray": lambda: bytearray(DATA),
    "own buffer": lambda: KeepsItsBuffer(bytearray(DATA)),
    "tensor": lambda: pytest.importorskip("torch").from_numpy(array()),
    "series": lambda: pytest.importorskip("pandas").Series(array()),
    "arrow": lambda: pytest.importorskip("pyarrow").array(array()),
}
WITHOUT_THAT_BUFFER = {
    "text": DATA.hex,
    "integer": lambda: int.from_bytes(DATA),
    "many objects": lambda: [str(each) for each in range(100_000)],
    "strided array": lambda: array()[::2],
    "mixed": lambda: [DATA, 1, array(), DATA, {"text": DATA.hex()}, array()],
    "a bundle as data": lambda: [by_name(bundled(DATA)), bytes(bundled(DATA))],
}


def bundled(value):
    return dump(value, "it", reducers=RESULT_REDUCERS, new_blob=blob_in_heap)


@pytest.mark.sampled
@pytest.mark.parametrize("kind", VALUES | WITHOUT_THAT_BUFFER)
def test_every_form_of_a_bundle_loads_as_its_value(kind):
    value = (VALUES | WITHOUT_THAT_BUFFER)[kind]()
    bundle = bundled(value)
    assert len(by_name(bundle)) < 1000 < MIN_BLOB_BYTES <= len(bundle)
    encoded, pickled = msgspec.msgpack.decode(ENCODE(bundle)), pickle.loads(pickle.dumps(bundle))
    for form in bundle, encoded, pickled, with_blobs(by_name(bundle), bundle.blobs.get):
        assert digest(load(form)) == digest(value)


@pytest.mark.sampled
@pytest.mark.parametrize("kind", VALUES)
def test_a_buffer_is_the_same_blob_in_an_argument_a_result_and_a_state(kind):
    value = VALUES[kind]()
    for data in pack((value,), {}, blob_in_heap), bundled(value), pack_state([1, value], new_blob=blob_in_heap):
        assert [*data.blobs] == [id_of(DATA)]


def test_a_small_value_is_packed_as_without_blobs():
    for value in 1, DATA[: MIN_BLOB_BYTES - 10], [array()[:100_000]]:
        assert bundled(value) == dump(value, "it")


def test_a_change_in_a_huge_array_changes_one_blob_and_no_earlier_copy():
    state = np.arange(3 * MAX_BLOB_BYTES // 8)
    before = pack_state(state, new_blob=blob_in_heap)
    state[5] = 0
    assert len(pack_state(state, new_blob=blob_in_heap).blobs.keys() - before.blobs.keys()) == 1
    assert load(before)[5] == 5


def test_a_record_keeps_its_bundles_and_mistakes_no_other_bytes_for_one():
    outcome = Outcome(new_state=encode_record([bundled(DATA.hex())]))
    batch = Batch(1, 0, (Command(1, 1, 1, "add", bundled(DATA)),), key=BUNDLE_PREFIX, outcomes=(outcome,))
    data = encode_record(batch)
    for form in data, bytes(data):
        assert read_batch(form) == batch
        assert load(read_batch(form).requests[0].arguments) == DATA
    assert with_blobs(by_name(data), {}.get) is None


def test_the_stored_form_does_not_change():
    stored = b"\xc1blobs1" + ENCODE([524293, ["d085556dbfb682bf728bf9a1bb5b7674"], [], [], [], {}])
    bundle = encode_record(DATA, blob_in_heap)
    assert by_name(with_old_ids(bundle)) == stored  # as in release 0.3.0
    assert by_name(bundle) == b"\xc1blobs1" + ENCODE([524293, [blake3(ENCODE(DATA)).hexdigest()], [], [], [], {}])
