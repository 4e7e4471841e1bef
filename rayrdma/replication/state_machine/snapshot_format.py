"""The snapshot format of one actor: its class version, its pickled state and its outbox.

If the actor was never upgraded and its outbox was never used, the snapshot is the pickled state alone. Otherwise it is
a MessagePack array of ``(version, state)``, ``(version, state, outbox)`` or, if the actor has an event loop,
``(version, state, outbox, coroutines)``. The first byte distinguishes the four forms.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from rayrdma.model.regions import ENCODE, Piece, Pieces
from rayrdma.replication.consensus.interface import HUGE_SNAPSHOT_BYTES
from rayrdma.replication.serde.values import check_loads, dump_state

_TWO_PARTS_HEADER = ENCODE((b"", b""))[:1]
_THREE_PARTS_HEADER = ENCODE((b"", b"", b""))[:1]
_FOUR_PARTS_HEADER = ENCODE((b"", b"", b"", b""))[:1]


def join_snapshot(version: bytes, state: bytes, outbox: bytes, coroutines: bytes = b"") -> bytes:
    """Return the snapshot that consists of a class version, a pickled state, and a serialized outbox and event loop."""
    if coroutines:
        return ENCODE((version, state, outbox, coroutines))
    return ENCODE((version, state, outbox)) if outbox else ENCODE((version, state)) if version else state


def split_snapshot(snapshot: bytes) -> tuple[bytes, bytes, bytes, bytes]:
    """Return the arguments of `join_snapshot`. A part that the snapshot lacks is empty."""
    if snapshot[:1] not in (_TWO_PARTS_HEADER, _THREE_PARTS_HEADER, _FOUR_PARTS_HEADER):
        return b"", snapshot, b"", b""
    version, state, outbox, coroutines, *_ = *msgspec.msgpack.decode(snapshot, type=list[bytes]), b"", b""
    return version, state, outbox, coroutines


def pickle_state(value: Any) -> bytes:
    """Pickle an actor's state. If that fails, raise a UsageError that names the attribute at fault."""
    return b"".join(dump_state(value))


def snapshot_pieces(version: bytes, value: Any, outbox: bytes) -> Sequence[Piece]:
    """Return the snapshot of the state ``value`` as consecutive pieces.

    Large arrays and ``bytes`` objects in the state become pieces without being copied; see `state_pieces`.

    Raises:
        UsageError: the state cannot be pickled or loaded again. The message names the attribute at fault.
    """
    pieces = dump_state(value)
    if sum(map(len, pieces)) < HUGE_SNAPSHOT_BYTES:  # test-loading a huge state is left until it is stored
        check_loads(value, b"".join(pieces))
    if outbox:
        return _THREE_PARTS_HEADER, ENCODE(version), *Pieces(pieces).encoded, ENCODE(outbox)
    return (_TWO_PARTS_HEADER, ENCODE(version), *Pieces(pieces).encoded) if version else pieces
