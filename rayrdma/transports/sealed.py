"""An encrypted TCP connection of whole messages: each comes once and in its order, or the connection ends.

Who connects knows the public key of who listens, as with CurveZMQ; ZeroMQ itself hands every message from thread to
thread, which takes several times as long as the network. Each end makes a new key for each connection:

    hello     the new public key of who connects; behind it, sealed for the lasting one, what it says of itself
    welcome   the new public key of who listens, sealed by the lasting one
    ...       messages, sealed by both new keys

So a recorded message means nothing in another connection, nor does the lasting key open it later.
"""

from __future__ import annotations

import select
import socket
from abc import ABC, abstractmethod

# This is libsodium itself. PyNaCl's functions around it copy each message, and take three times as long.
from nacl._sodium import ffi, lib  # type: ignore[import-not-found]
from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey

from .endpoints import family

ALIVE = 1
"""Seconds without a sign of life from the other machine that end a connection."""
LENGTH = 4
"""Bytes that say how long the next message is."""
FIRST_BYTES = 1024
"""The most that is taken from somebody of whom nothing is known yet."""
PIECE = 1 << 16
NONCE, TAG = Box.NONCE_SIZE, lib.crypto_secretbox_macbytes()
"""Bytes of a message's number, and those that a sealed message is longer by."""
CHARS = ffi.typeof("char[]")


def new_key() -> str:
    """A private key."""
    return bytes(PrivateKey.generate()).hex()


def public(key: str) -> str:
    """The public one that goes with it."""
    return bytes(PrivateKey(bytes.fromhex(key)).public_key).hex()


class Seal:
    """Seals what one end says to the other, and opens what that says, by the keys of both.

    Args:
        turn: 0 for who connects, 1 for who listens: no number is used twice.
    """

    def __init__(self, mine: PrivateKey, theirs: bytes, turn: int) -> None:
        self._key = Box(mine, PublicKey(theirs)).shared_key()
        self._next, self._expected = turn, 1 - turn

    def close(self, message: bytes) -> memoryview:
        """Seal the next message."""
        number, size = self._next, len(message)
        self._next = number + 2
        sealed = ffi.new(CHARS, TAG + size)
        lib.crypto_secretbox_easy(sealed, message, size, number.to_bytes(NONCE, "little"), self._key)
        return ffi.buffer(sealed)  # type: ignore[no-any-return]

    def open(self, data: bytes) -> bytes:
        """The next message.

        Raises:
            ConnectionError: somebody has changed it, or it is another one.
        """
        number, size = self._expected, len(data)
        self._expected = number + 2
        message = ffi.new(CHARS, size)
        if lib.crypto_secretbox_open_easy(message, data, size, number.to_bytes(NONCE, "little"), self._key):
            raise ConnectionError("this message is not what was sent next")
        return ffi.unpack(message, size - TAG)  # type: ignore[no-any-return]


class Wire(ABC):
    """One end of a connection. Nothing here waits.

    Attributes:
        events: to wait for, as `select.epoll` knows them.
        come: what was received and is no message yet, or a further one. No event tells of it.
    """

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            end.setsockopt(socket.IPPROTO_TCP, option, ALIVE)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * ALIVE)
        self.socket = end
        self._seal: Seal | None = None
        self._unsent, self.come = bytearray(), bytearray()
        self.events = select.EPOLLIN

    def send(self, message: bytes) -> None:
        """Send a message, or as much of it as there is room for; `receive` sends the rest.

        Raises:
            OSError: the connection has ended.
        """
        assert self._seal is not None, "no keys are agreed on yet"
        data = (TAG + len(message)).to_bytes(LENGTH, "little") + self._seal.close(message)
        try:
            sent = 0 if self._unsent else self.socket.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            self._unsent += memoryview(data)[sent:]
            self.events = select.EPOLLIN | select.EPOLLOUT

    def _put(self, data: bytes | memoryview) -> None:
        self._unsent += len(data).to_bytes(LENGTH, "little") + data
        self.events = select.EPOLLIN | select.EPOLLOUT

    def _flush(self) -> None:
        while self._unsent:
            try:
                sent = self.socket.send(self._unsent)
            except BlockingIOError:
                return
            del self._unsent[:sent]
        self.events = select.EPOLLIN

    def receive(self) -> bytes | None:
        """The next message, if all of it is there.

        Raises:
            OSError: the connection has ended.
        """
        if self._unsent:
            self._flush()
        seal = self._seal
        while not self.come or (data := self._take()) is None:
            try:
                piece = self.socket.recv(PIECE)
            except BlockingIOError:
                return None
            if not piece:
                raise ConnectionError("the other end is gone")
            if seal and not self.come and len(piece) == LENGTH + int.from_bytes(piece[:LENGTH], "little"):
                return seal.open(piece[LENGTH:])  # most pieces are one whole message
            self.come += piece
        return self._first(data) if seal is None else seal.open(data)

    def _take(self) -> bytes | None:
        come = self.come
        end = LENGTH + int.from_bytes(come[:LENGTH], "little")
        if self._seal is None and end > FIRST_BYTES:
            raise ConnectionError("this is nobody of ours")
        if len(come) < end:
            return None
        data = bytes(memoryview(come)[LENGTH:end])
        del come[:end]
        return data

    @abstractmethod
    def _first(self, data: bytes) -> bytes:
        """Take the first message of the other end, which tells its new key."""

    def close(self) -> None:
        """End the connection."""
        self.socket.close()


class ConnectingWire(Wire):
    """The end that connects. The first message that it receives is empty: from then on it may send.

    Args:
        host, port, key: of who listens.
        says: what this end says of itself, which nobody else can read.
    """

    def __init__(self, host: str, port: int, key: str, says: bytes) -> None:
        super().__init__(socket.socket(family(host)))
        self._new = PrivateKey.generate()
        self._lasting = Seal(self._new, bytes.fromhex(key), 0)
        self.socket.connect_ex((host, port))  # `receive` tells what came of it
        self._put(bytes(self._new.public_key) + self._lasting.close(says))

    @property
    def reached(self) -> bool:
        """Whether the other machine has answered."""
        return self._seal is not None or not self._unsent

    def _first(self, data: bytes) -> bytes:
        self._seal = Seal(self._new, self._lasting.open(data), 0)
        return b""


class AcceptedWire(Wire):
    """The end that was connected to. The first message that it receives is what the other one says of itself."""

    def __init__(self, end: socket.socket, key: str) -> None:
        super().__init__(end)
        self._key = key

    def _first(self, data: bytes) -> bytes:
        theirs, sealed = data[: PublicKey.SIZE], data[PublicKey.SIZE :]
        try:
            lasting = Seal(PrivateKey(bytes.fromhex(self._key)), theirs, 1)
        except (CryptoError, ValueError, TypeError) as error:
            raise ConnectionError("this is no key") from error
        says = lasting.open(sealed)
        new = PrivateKey.generate()
        self._put(lasting.close(bytes(new.public_key)))
        self._flush()
        self._seal = Seal(new, theirs, 1)
        return says
