"""An encrypted TCP connection for messages. Each message arrives once and in order, or the connection is closed.

The client knows the server's long-term public key, as with CurveZMQ. (ZeroMQ itself passes every message between
threads, which takes several times as long as the network.) Each end generates an ephemeral key for each connection:

    hello     client: its ephemeral public key, and an empty box for the long-term key
    welcome   server: its ephemeral public key, in a box from the long-term key, under a random nonce
    identity  client: who it is, sealed with both ephemeral keys
    ...       messages, sealed with both ephemeral keys

The client sends its first message right behind its identity, so the handshake takes one round trip.

A hello can be recorded and replayed, so it proves nothing. The welcome's nonce is random because a replayed hello gives
the same key again, and a peer counts as unauthenticated until its identity arrives. No later message can be replayed in
another connection, or decrypted with the long-term key.
"""

from __future__ import annotations

import select
import socket
from abc import ABC, abstractmethod

# Call libsodium directly. PyNaCl's wrappers copy each message and take three times as long.
from nacl._sodium import ffi, lib  # type: ignore[import-not-found]
from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey

from rayrdma.system.linux_constants import TCP_USER_TIMEOUT

from .endpoints import family

KEEPALIVE_TIMEOUT_S = 1
"""The connection is closed if the peer's host acknowledges neither data nor keepalives for this many seconds."""
LENGTH_PREFIX_BYTES = 4
"""The size in bytes of the length prefix of each frame."""
MAX_HANDSHAKE_BYTES = 1024
"""The longest frame that is accepted from a peer that is not authenticated yet."""
RECEIVE_BYTES = 1 << 16
NONCE_BYTES, TAG_BYTES = Box.NONCE_SIZE, lib.crypto_secretbox_macbytes()
"""The size in bytes of a nonce, which holds the message's sequence number, and of the authentication tag."""
CHARS = ffi.typeof("char[]")


def new_key() -> str:
    """Generate a private key, as a hex string."""
    return bytes(PrivateKey.generate()).hex()


def public(key: str) -> str:
    """Return the public key for a private key. Both are hex strings."""
    return bytes(PrivateKey(bytes.fromhex(key)).public_key).hex()


class Seal:
    """Authenticated encryption of one end's outgoing and incoming messages, with the key that both ends share.

    Args:
        turn: 0 for the client and 1 for the server. The client uses even nonces and the server odd ones, so that no
            nonce is used twice.
    """

    def __init__(self, mine: PrivateKey, theirs: bytes, turn: int) -> None:
        self._key = Box(mine, PublicKey(theirs)).shared_key()
        self._next, self._expected = turn, 1 - turn

    def encrypt(self, message: bytes) -> memoryview:
        """Encrypt and authenticate the next outgoing message."""
        number, size = self._next, len(message)
        self._next = number + 2
        sealed = ffi.new(CHARS, TAG_BYTES + size)
        lib.crypto_secretbox_easy(sealed, message, size, number.to_bytes(NONCE_BYTES, "little"), self._key)
        return ffi.buffer(sealed)  # type: ignore[no-any-return]

    def decrypt(self, data: bytes) -> bytes:
        """Verify and decrypt the next incoming message.

        Raises:
            ConnectionError: the message was modified, or is not the next one in sequence.
        """
        number, size = self._expected, len(data)
        self._expected = number + 2
        message = ffi.new(CHARS, size)
        if lib.crypto_secretbox_open_easy(message, data, size, number.to_bytes(NONCE_BYTES, "little"), self._key):
            raise ConnectionError("the message was modified or is out of sequence")
        return ffi.unpack(message, size - TAG_BYTES)  # type: ignore[no-any-return]


class Wire(ABC):
    """One end of an encrypted connection. No method blocks.

    Attributes:
        events: the `select.epoll` event mask that the caller must wait for.
        buffered: received bytes that have not been returned yet: part of a message, or further messages. No epoll event
            signals them, so the caller must check this buffer.
    """

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            end.setsockopt(socket.IPPROTO_TCP, option, KEEPALIVE_TIMEOUT_S)
        end.setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, 1000 * KEEPALIVE_TIMEOUT_S)
        self.socket = end
        self._seal: Seal | None = None
        self._unsent, self.buffered = bytearray(), bytearray()
        self.events = select.EPOLLIN

    def send(self, message: bytes) -> None:
        """Send as much of a message as fits in the kernel's buffer. Later calls of `receive` send the rest.

        Raises:
            OSError: the connection is closed.
        """
        assert self._seal is not None, "the handshake has not finished"
        data = (TAG_BYTES + len(message)).to_bytes(LENGTH_PREFIX_BYTES, "little") + self._seal.encrypt(message)
        try:
            sent = 0 if self._unsent else self.socket.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            self._unsent += memoryview(data)[sent:]
            self.events = select.EPOLLIN | select.EPOLLOUT

    def _put(self, data: bytes | memoryview) -> None:
        self._unsent += len(data).to_bytes(LENGTH_PREFIX_BYTES, "little") + data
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
        """Return the next message, or None if it has not fully arrived. Also send any queued data.

        Raises:
            OSError: the connection is closed.
        """
        if self._unsent:
            self._flush()
        seal = self._seal
        while not self.buffered or (data := self._take()) is None:
            try:
                piece = self.socket.recv(RECEIVE_BYTES)
            except BlockingIOError:
                return None
            if not piece:
                raise ConnectionError("the peer has closed the connection")
            if (
                seal
                and not self.buffered
                and len(piece) == LENGTH_PREFIX_BYTES + int.from_bytes(piece[:LENGTH_PREFIX_BYTES], "little")
            ):
                return seal.decrypt(piece[LENGTH_PREFIX_BYTES:])  # fast path: most reads return exactly one message
            self.buffered += piece
        if seal is not None:
            return seal.decrypt(data)
        message = self._handshake(data)
        return self.receive() if message is None else message  # the next frame may already be buffered

    def _take(self) -> bytes | None:
        come = self.buffered
        end = LENGTH_PREFIX_BYTES + int.from_bytes(come[:LENGTH_PREFIX_BYTES], "little")
        if self._seal is None and end > MAX_HANDSHAKE_BYTES:
            raise ConnectionError("the frame is too long for a handshake")
        if len(come) < end:
            return None
        data = bytes(memoryview(come)[LENGTH_PREFIX_BYTES:end])
        del come[:end]
        return data

    @abstractmethod
    def _handshake(self, data: bytes) -> bytes | None:
        """Handle a handshake frame. Return None if another must follow; otherwise set `_seal` and return a message."""

    def close(self) -> None:
        """Close the connection."""
        self.socket.close()


class ConnectingWire(Wire):
    """The client's end. The first message that it receives is empty, and signals that the client may now send.

    Args:
        host, port, key: the server's address and long-term public key.
        identity: the client's credentials, which only the server can decrypt.
    """

    def __init__(self, host: str, port: int, key: str, identity: bytes) -> None:
        super().__init__(socket.socket(family(host)))
        self._ephemeral, self._identity = PrivateKey.generate(), identity
        self._box = Box(self._ephemeral, PublicKey(bytes.fromhex(key)))
        self.socket.connect_ex((host, port))  # `receive` reports a failure
        self._put(bytes(self._ephemeral.public_key) + self._box.encrypt(b""))

    @property
    def reached(self) -> bool:
        """Whether the server's host has accepted the TCP connection."""
        return self._seal is not None or not self._unsent

    def _handshake(self, data: bytes) -> bytes:
        try:
            self._seal = Seal(self._ephemeral, self._box.decrypt(data), 0)
        except CryptoError as error:
            raise ConnectionError("the server's welcome is not valid") from error
        self.send(self._identity)
        return b""


class AcceptedWire(Wire):
    """The server's end. The first message that it receives is the client's identity."""

    def __init__(self, end: socket.socket, key: str) -> None:
        super().__init__(end)
        self._key = key
        # The session key; it is confirmed only when the client uses it, as the hello may be a replay.
        self._unconfirmed: Seal | None = None

    def _handshake(self, data: bytes) -> bytes | None:
        if self._unconfirmed is not None:
            identity = self._unconfirmed.decrypt(data)
            self._seal = self._unconfirmed
            return identity
        theirs = data[: PublicKey.SIZE]
        try:
            box = Box(PrivateKey(bytes.fromhex(self._key)), PublicKey(theirs))
            box.decrypt(data[PublicKey.SIZE :])
        except CryptoError as error:
            raise ConnectionError("the client's hello is not valid") from error
        ephemeral = PrivateKey.generate()
        self._unconfirmed = Seal(ephemeral, theirs, 1)
        self._put(box.encrypt(bytes(ephemeral.public_key)))
        self._flush()
        return None
