"""Carries the operations of many processes on many memories over one link, by TCP or by Ray's calls.

One numbered batch is in flight at a time, so the carrier's guarantee that a request executes once covers the batch.
Operations that are issued meanwhile form the next one. A crashed memory leaves its own operations unanswered, and holds
up no others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import cache

import msgspec

from rayrdma.model.regions import ENCODE

from .service import FrameHandler
from .wire_format import FrameEnd

BATCH_BYTES = 16_384
"""A batch of requests or of replies ends with the frame that takes it past this size."""
ENTRY_OVERHEAD_BYTES = 16

_decode_requests = msgspec.msgpack.Decoder(tuple[int, list[tuple[int, int, bytes]]]).decode
_decode_replies = msgspec.msgpack.Decoder(tuple[int, list[bytes | None]]).decode


class BatchService:
    """The memories' end of a link.

    Args:
        service_of: maps (memory, process) to the service for that process's operations. It raises LookupError if the
            link's host may not speak for the process, or the process does not reach the memory.
    """

    def __init__(self, service_of: Callable[[int, int], FrameHandler]) -> None:
        self._service_of = cache(service_of)

    def apply(self, host: int, frame: bytes) -> bytes:
        """Execute as many requests of a batch as the reply has space for, in order. The client resends the others."""
        number, requests = _decode_requests(frame)
        replies = []
        size = 0
        for memory, process, request in requests:
            reply = self._service_of(memory, process).apply(process, request)
            replies.append(reply)
            size += len(reply or b"") + ENTRY_OVERHEAD_BYTES
            if size > BATCH_BYTES:
                break
        return ENCODE((number, replies))


class SharedLink:
    """The processes' end of a link.

    Args:
        end: the carrier.
        on_reply: called with the id of each process for which a reply has arrived.
        descriptor: becomes readable when a reply may have arrived.

    Attributes:
        is_waiting: whether a batch is in flight.
        batch: the number of the latest batch.
    """

    def __init__(self, end: FrameEnd, on_reply: Callable[[int], None], descriptor: int) -> None:
        self.end = end
        self.descriptor = descriptor
        self.is_waiting = False
        self.queued: deque[tuple[SharedEnd, bytes]] = deque()
        self._on_reply = on_reply
        self._in_flight: list[tuple[SharedEnd, bytes]] = []
        self.batch = 0

    def send_batch(self) -> None:
        """Send the next batch, even an empty one, unless one is in flight."""
        if self.is_waiting:
            return
        size = 0
        while self.queued and size <= BATCH_BYTES:
            self._in_flight.append(self.queued.popleft())
            size += len(self._in_flight[-1][1]) + ENTRY_OVERHEAD_BYTES
        self.is_waiting = True
        self.batch = self.end.number()
        self.end.submit(ENCODE((self.batch, [(end.memory, end.process, frame) for end, frame in self._in_flight])))

    def collect(self) -> None:
        """Hand out the replies to the batch in flight, if they have arrived."""
        while self.is_waiting and (frame := self.end.take()) is not None:
            number, replies = _decode_replies(frame)
            if number != self.batch:  # a duplicate from a reconnection
                continue
            for (end, _), reply in zip(self._in_flight, replies, strict=False):
                if reply is not None:
                    end.reply = reply
                    self._on_reply(end.process)
            self.queued.extendleft(reversed(self._in_flight[len(replies) :]))
            self._in_flight = []
            self.is_waiting = False


class SharedEnd:
    """The `FrameEnd` of one process and one memory on a `SharedLink`."""

    __slots__ = ("_link", "_number", "lost", "memory", "process", "reply", "transport")

    def __init__(self, link: SharedLink, memory: int, process: int) -> None:
        self._link = link
        self._number = 0
        self.memory = memory
        self.process = process
        self.transport = link.end.transport
        self.lost: str | None = None
        self.reply: bytes | None = None

    def number(self) -> int:
        """Return the sequence number for the next request."""
        self._number += 1
        return self._number

    def submit(self, frame: bytes) -> None:
        """Queue a request for one of the link's next batches."""
        self._link.queued.append((self, frame))

    def take(self) -> bytes | None:
        """Return the latest reply, or None if none has arrived."""
        reply, self.reply = self.reply, None
        return reply

    def close(self) -> None:
        """Do nothing, because the link belongs to the host."""
