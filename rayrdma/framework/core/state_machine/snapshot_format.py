"""The snapshot format of one actor: its class version, its pickled state and its outbox.

If the actor was never upgraded and its outbox was never used, the snapshot is the pickled state alone, unless that is a
bundle. Otherwise it is a record of ``(version, state)``, ``(version, state, outbox)`` or, if the actor has an event
loop, ``(version, state, outbox, coroutines)``. The first byte distinguishes the forms.

If the current state cannot be pickled, ``state`` is an earlier one, and the fourth part has the commands since.
"""

from __future__ import annotations

from collections.abc import Callable

from rayrdma.model.regions import ENCODE
from rayrdma.transports.blobs.blob import NewBlob
from rayrdma.transports.blobs.bundle import BUNDLE_PREFIX, is_bundle
from rayrdma.transports.blobs.records import encode_record, record_decoder

_RECORD_PREFIXES = BUNDLE_PREFIX, *(ENCODE([b""] * parts)[:1] for parts in (2, 3, 4))
_decode: Callable[[bytes], list[bytes]] = record_decoder(list[bytes])


def join_snapshot(
    version: bytes, state: bytes, outbox: bytes, coroutines: bytes = b"", new_blob: NewBlob | None = None
) -> bytes:
    """Return the snapshot that consists of a class version, a pickled state, and a serialized outbox and event loop."""
    if coroutines:
        return encode_record((version, state, outbox, coroutines), new_blob)
    if outbox:
        return encode_record((version, state, outbox), new_blob)
    return encode_record((version, state), new_blob) if version or is_bundle(state) else state


def split_snapshot(snapshot: bytes) -> tuple[bytes, bytes, bytes, bytes]:
    """Return the four parts that `join_snapshot` has joined. A part that the snapshot lacks is empty."""
    if not snapshot.startswith(_RECORD_PREFIXES):
        return b"", snapshot, b"", b""
    version, state, outbox, coroutines, *_ = *_decode(snapshot), b"", b""
    return version, state, outbox, coroutines
