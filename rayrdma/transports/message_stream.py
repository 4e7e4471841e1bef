"""Messages of any length on a Unix socket that preserves the boundaries of packets.

A record that ends with a large byte string, such as a call's arguments, travels as a `SplitMessage`. The receiver
then need not copy that string to decode the record, and a bundle can name its blobs instead of containing them.
"""

from __future__ import annotations

import contextlib
import math
import select
import socket
from collections import deque
from collections.abc import Callable
from io import BytesIO
from typing import NamedTuple, TypeVar

import msgspec

from rayrdma.model.regions import ENCODE, MIN_TAIL_BYTES, Pieces, Record, large_tail, with_tail

from .packets import receive_packet, send_packet

T = TypeVar("T")
MAX_PIECE_BYTES = 1 << 16
"""The largest packet, in bytes, that the kernel accepts however its buffer limits are set. A longer message is split
into pieces of this size.
"""
LAST, MORE, HEAD = b"\0", b"\1", b"\2"
"""The first byte of a piece: it ends its message, more pieces follow, or it ends the head of a `SplitMessage`."""


class SplitMessage(NamedTuple):
    """A record's `large_tail`, and the encoding of that record with an empty tail."""

    head: bytes
    tail: bytes

    def __bytes__(self) -> bytes:
        """Return the record's ordinary encoding."""
        return b"".join((self.head.removesuffix(ENCODE(b"")), *Pieces([self.tail]).encoded))


Message = bytes | SplitMessage
_encode_plain = msgspec.msgpack.Encoder().encode


def encode_message(record: Record | msgspec.Raw, encode_tail: Callable[[bytes], bytes] = bytes) -> Message:
    """Encode a record for `MessageStream.send`. By default, a tail that is a bundle includes its blobs."""
    try:
        data = _encode_plain(record)  # for most records, this costs less than the search for a tail
        if len(data) < MIN_TAIL_BYTES:
            return data
    except TypeError:  # msgspec rejects a bundle before it copies it
        pass
    tail = large_tail(record)
    return ENCODE(record) if tail is None else SplitMessage(ENCODE(with_tail(record, b"")), encode_tail(tail))


def decode_message(decode: Callable[[bytes], T], message: Message) -> T:
    """Decode what `MessageStream.receive` has returned, given the decoder of the record."""
    if isinstance(message, bytes):
        return decode(message)
    record: T = with_tail(decode(message.head), message.tail)
    return record


class MessageStream:
    """One end of a connection between a process and a client. It carries complete messages of any length.

    Args:
        max_pieces: how many pieces one `receive` reads at most, so that a long message delays no other connection.
    Attributes:
        unsent: the message pieces that did not fit in the kernel's buffer. `flush` sends them.
    """

    def __init__(self, end: socket.socket, max_pieces: float = math.inf) -> None:
        self.socket, self._max_pieces = end, max_pieces
        self.unsent: deque[tuple[bytes, memoryview]] = deque()
        self._partial: BytesIO | None = None
        self._head = b""

    def send(self, message: Message) -> bool:
        """Send as much of a message as fits without blocking, and queue the rest. Return whether all of it was sent.

        Raises:
            OSError: the other end has closed the connection.
        """
        if not isinstance(message, bytes):
            self.unsent += _pieces(message.head, HEAD) + _pieces(message.tail, LAST)
            return self.flush()
        if len(message) <= MAX_PIECE_BYTES and not self.unsent:
            try:
                send_packet(self.socket, LAST + message)
                return True
            except BlockingIOError:
                pass
        self.unsent += _pieces(message, LAST)
        return self.flush()

    def flush(self) -> bool:
        """Send queued pieces without blocking, and return whether none is left. Raise OSError if the peer is gone."""
        try:
            while self.unsent:
                self.socket.sendmsg(self.unsent[0])
                self.unsent.popleft()
        except BlockingIOError:
            return False
        # After any error, even KeyboardInterrupt, a piece may be sent but still queued, and must not be sent again.
        except BaseException:
            self.abort()
            raise
        return True

    def drain(self, timeout: float) -> bool:
        """Send all queued pieces, waiting up to ``timeout`` seconds for each. Return False on a timeout."""
        writable = select.poll()
        writable.register(self.socket, select.POLLOUT)
        while not self.flush():
            if not writable.poll(timeout * 1000):
                return False
        return True

    def abort(self) -> None:
        """Shut the connection down, so that the peer cannot mistake a partial message for a complete one."""
        self.unsent.clear()
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def receive(self) -> Message | None:
        """Return the next message, None if it has not fully arrived, or empty bytes if the peer is gone."""
        count = 0
        try:
            while piece := receive_packet(self.socket):
                if self._partial is None and piece[0] == LAST[0]:
                    return piece[1:]
                if (message := self._add_piece(piece)) is not None or (count := count + 1) >= self._max_pieces:
                    return message
        except OSError:
            return b""
        return piece

    def _add_piece(self, piece: bytes) -> Message | None:
        partial = self._partial = self._partial or BytesIO()
        partial.write(memoryview(piece)[1:])
        if piece[0] == HEAD[0]:
            self._head, self._partial = partial.getvalue(), BytesIO()
        elif piece[0] == LAST[0]:
            head, self._head, self._partial = self._head, b"", None
            return SplitMessage(head, partial.getvalue()) if head else partial.getvalue()  # getvalue() does not copy
        return None


def _pieces(data: bytes, last_flag: bytes) -> list[tuple[bytes, memoryview]]:
    view, starts = memoryview(data), range(0, len(data), MAX_PIECE_BYTES)
    return [(last_flag if start == starts[-1] else MORE, view[start : start + MAX_PIECE_BYTES]) for start in starts]
