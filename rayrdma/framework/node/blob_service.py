"""Pins, releases and reads the blobs of this node's memories. Replicas on other nodes reach it over TCP."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec

from rayrdma.framework.node.errors import SharedMemoryFull, explain_full_shared_memory
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import pin_owner
from rayrdma.model.regions import ENCODE, Record
from rayrdma.system.steady_clock import monotonic

BLOB_PART = 1 << 30
"""What a `TcpEnd` names in place of a memory in order to reach this service."""
SWEEP_INTERVAL_S, SWEEP_S_PER_FILE = 1.0, 0.002
"""The time between a process's periodic sweeps, and what each blob adds to it, so that they take 1% of its time."""


class Pin(Record, frozen=True):
    """A request to pin blobs. Each comes with its content, or with None if this node may have it already."""

    region: str
    number: int
    blobs: dict[str, memoryview | None]


class Release(Record, frozen=True):
    """A request to end a region's pins with lower numbers."""

    region: str
    below: int


class Fetch(Record, frozen=True):
    """A request for the content of a blob."""

    blob_id: str


class BlobReply(msgspec.Struct, frozen=True, array_like=True):
    """The reply to a request.

    Attributes:
        missing: the blobs that were not pinned, because this node needs their contents.
        content: the content that was fetched; None if this node does not have it.
        problem: why the request has failed; empty if it has not.
        has_crashed: whether the memory no longer exists.
    """

    missing: Sequence[str] = ()
    content: memoryview | None = None
    problem: str = ""
    has_crashed: bool = False


BlobRequest = Pin | Release | Fetch
_decode_request = msgspec.msgpack.Decoder(tuple[int, int, BlobRequest]).decode


class BlobService:
    """The blobs of one log's memories on this node."""

    def __init__(self, log_dir: LogDirectory) -> None:
        self._segments = log_dir.segments
        self._files = log_dir.blobs
        self._sweep_at = 0.0

    def apply(self, process: int, frame: bytes) -> bytes:
        """Execute a frame of a `TcpServer`: a sequence number, a memory and a request. The reply repeats the number."""
        number, memory, request = _decode_request(frame)
        return ENCODE((number, self.execute(memory, request)))

    def execute(self, memory: int, request: BlobRequest) -> BlobReply:
        """Execute a request for a local memory."""
        reply = self._attempt(memory, request)
        if reply.problem:  # unused blobs may be all that is in the way
            self._sweep()
            reply = self._attempt(memory, request)
        # Checking only now also covers a memory that was removed during the request.
        if not self._segments.local([memory]):
            self._files.unpin_all(pin_owner(memory, ""))
            return BlobReply(has_crashed=True)
        return reply

    def _attempt(self, memory: int, request: BlobRequest) -> BlobReply:
        try:
            with explain_full_shared_memory():
                return self._execute(memory, request)
        except (OSError, SharedMemoryFull) as error:
            return BlobReply(problem=str(error))

    def _execute(self, memory: int, request: BlobRequest) -> BlobReply:
        files = self._files
        if isinstance(request, Fetch):
            blob = files.find(request.blob_id)
            return BlobReply(content=None if blob is None else blob.content)
        owner = pin_owner(memory, request.region)
        if isinstance(request, Release):
            files.unpin(owner, request.below)
            return BlobReply()
        name = f"{owner}-{request.number}"
        return BlobReply([key for key, content in request.blobs.items() if not files.pin(name, key, content)])

    def sweep_if_due(self) -> None:
        """Delete the blobs that nothing needs, unless that was done recently. Any thread may call this."""
        if monotonic() >= self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        with suppress(OSError):  # for example, this process is out of descriptors; the next sweep makes up for it
            self._files.sweep()
        self._sweep_at = monotonic() + SWEEP_INTERVAL_S + SWEEP_S_PER_FILE * self._files.file_count
