"""Pickles a large state in the background, for the state machines that keep a copy and the commands since then.

Such a state machine keeps its old copy and all commands until the new copy has arrived, so a failure loses nothing.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterable
from types import FunctionType
from typing import Any, NamedTuple, TypeAlias

from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.serde.payloads import MIN_PAYLOAD_BYTES, ranges_without_payloads
from rayrdma.framework.core.serde.pickling import Pickler
from rayrdma.framework.core.serde.state import state_pieces
from rayrdma.transports.blobs.blob import MIN_BLOB_BYTES
from rayrdma.transports.blobs.bundle import as_bundle, is_bundle
from rayrdma.transports.blobs.records import encode_record, record_decoder

MIN_BACKGROUND_BYTES = 1 << 20
"""The state size from which a fork takes less time than pickling."""
INSTANCE_COST_BYTES = 256
"""The size of built-in values that takes as long to pickle as one instance of a class."""
OBJECT_COST_BYTES = 16
"""What any container or string costs besides its size."""
CONTAINER_COST_BYTES = 64
"""What a container adds to the cost of a digest."""
CONTAINER_OPCODES = (
    *(pickle.EMPTY_LIST, pickle.EMPTY_DICT, pickle.EMPTY_SET, pickle.FROZENSET),
    *(pickle.TUPLE, pickle.TUPLE1, pickle.TUPLE2, pickle.TUPLE3),
)

ARRAY_SPEED_FACTOR = 32
"""How much faster a large array becomes blobs than built-in values of its size are pickled."""
Fork: TypeAlias = Callable[[Callable[[], bytes], int], BackgroundCall | None]
"""Starts a function on a frozen copy of the process, given the state's approximate size. Returns None if it cannot."""
_decode_copy: Callable[[bytes], tuple[bytes, bytes]] = record_decoder(tuple[bytes, bytes])


class BackgroundCopy(NamedTuple):
    """A copy that has been started. Its result can be read once ``call`` has succeeded.

    Attributes:
        position: how many of the commands since the previous copy this one includes.
    """

    call: BackgroundCall
    position: int

    def header(self) -> bytes:
        """Return the data that accompanies the state."""
        return _decode_copy(self.call.result())[0]

    def state(self) -> bytes:
        """Return the pickled state."""
        return _decode_copy(self.call.result())[1]


def begin_copy(
    fork: Fork, capture: Callable[[], tuple[bytes, bytes]], size: int, position: int
) -> BackgroundCopy | None:
    """Start a copy, or return None if the process cannot fork.

    Args:
        capture: returns the header and the pickled state. It must change nothing, because a simulated fork runs it in
            the parent.
        size: the approximate size of the state in bytes.
    """
    call = fork(lambda: encode_record(capture()), size)
    return None if call is None else BackgroundCopy(call, position)


def copy_cost(state: bytes) -> int:
    """Estimate the work of copying a pickled state, as the size of built-in values that takes as long.

    The estimate counts the opcodes that create objects. The same bytes inside a value only add a little to it.
    """
    if len(state) >= MIN_BACKGROUND_BYTES:  # it is costly in any case, and counting would read all of it
        return len(state)
    cost = len(state)
    spans: Iterable[tuple[int, int]] = [(0, cost)]
    if is_bundle(state):
        state = as_bundle(state).outline()
    elif cost >= MIN_PAYLOAD_BYTES:
        spans = ranges_without_payloads(state)
    for span in spans:
        cost += OBJECT_COST_BYTES * state.count(pickle.MEMOIZE, *span)
        for opcode in pickle.NEWOBJ, pickle.REDUCE:
            cost += INSTANCE_COST_BYTES * state.count(opcode + pickle.MEMOIZE, *span)
    return cost


def is_slow_to_pickle(value: Any, max_bytes: int = MIN_BACKGROUND_BYTES) -> bool:
    """Return whether a state is more work to pickle than ``max_bytes`` of built-in values. Do at most that much."""
    return _exceeds(value, _Budget, max_bytes)


def is_slow_to_check(value: Any, max_bytes: int) -> bool:
    """Return the same for loading and digesting it too, for which its containers and its arrays count in full."""
    return _exceeds(value, _CheckBudget, max_bytes)


def _exceeds(value: Any, budget_type: type[_Budget], max_bytes: int) -> bool:
    try:
        state_pieces(value, lambda _, protocol: _CostMeter(budget_type(max_bytes), protocol))
    except Exception as error:  # a copy in the foreground reports why a state cannot be pickled
        return isinstance(error, _TooSlow)
    return False


class _TooSlow(Exception):
    pass


class _Budget:
    """A file that discards its data, and raises `_TooSlow` once it has been charged a number of bytes."""

    def __init__(self, max_bytes: int) -> None:
        self._remaining_bytes = max_bytes

    def write(self, piece: Any) -> None:
        size = memoryview(piece).nbytes
        is_large_array = type(piece) is pickle.PickleBuffer and size >= MIN_BLOB_BYTES
        self.charge(size // ARRAY_SPEED_FACTOR if is_large_array else size)

    def charge(self, size: int) -> None:
        self._remaining_bytes -= size
        if self._remaining_bytes <= 0:
            raise _TooSlow


class _CheckBudget(_Budget):
    def write(self, piece: Any) -> None:
        self.charge(memoryview(piece).nbytes)
        if type(piece) is bytes:
            containers = sum(piece.count(opcode + pickle.MEMOIZE) for opcode in CONTAINER_OPCODES)
            self.charge(CONTAINER_COST_BYTES * containers)


class _CostMeter(Pickler):
    """A pickler that charges its output and each instance to a `_Budget`. It leaves out classes and functions."""

    def __init__(self, budget: _Budget, protocol: int) -> None:
        self._budget = budget
        super().__init__(self._budget, protocol)

    def reducer_override(self, part: Any) -> Any:
        self._budget.charge(INSTANCE_COST_BYTES)
        if type(part) in self.ordinary:
            return NotImplemented
        return (len, ("",)) if isinstance(part, type | FunctionType) else super().reducer_override(part)
