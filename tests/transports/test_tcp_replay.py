"""A hello that is sent again makes the server reuse no nonce, and lifts none of its limits."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest
from nacl.public import Box, PrivateKey

from rayrdma.model.regions import ENCODE
from rayrdma.transports import tcp
from rayrdma.transports.endpoints import host_and_port
from rayrdma.transports.sealed import LENGTH_PREFIX_BYTES, ConnectingWire, new_key, public
from rayrdma.transports.tcp import TcpServer
from tests.transports.test_tcp import ended
from tests.transports.test_tcp_overload import Echo, poll_until


class Recording:
    """A server, and the hello of a client that knows its secret."""

    def __init__(self, connections: contextlib.ExitStack) -> None:
        self.opened: list[int] = []
        self._connections = connections
        server = TcpServer("tcp://127.0.0.1:*", lambda process: "secret", self._memory)
        endpoint, key = server.address.split("|")
        self._endpoint = host_and_port(endpoint)
        self.client = ConnectingWire(*self._endpoint, key, ENCODE(("secret", 0, 1)))
        connections.callback(self.client.close)
        self.hello = bytes(self.client._unsent)

    def _memory(self, part: int, process: int) -> Echo:
        self.opened.append(part)
        return Echo()

    def replay(self) -> tuple[socket.socket, bytes]:
        """Send the hello on a new connection. Return the connection and the server's welcome."""
        connection = self._connections.enter_context(socket.create_connection(self._endpoint))
        connection.sendall(self.hello)
        length = int.from_bytes(connection.recv(LENGTH_PREFIX_BYTES, socket.MSG_WAITALL), "little")
        return connection, connection.recv(length, socket.MSG_WAITALL)


@pytest.fixture
def recording() -> Iterator[Recording]:
    with contextlib.ExitStack() as connections:
        yield Recording(connections)


def test_welcomes_to_one_hello_share_no_key_stream(recording: Recording) -> None:
    """The top bit of a public key is always 0, so under one key stream the ciphertexts would all end with one bit."""
    welcomes = [recording.replay()[1] for _ in range(64)]
    assert {welcome[-1] >> 7 for welcome in welcomes} == {0, 1}
    assert len({welcome[: Box.NONCE_SIZE] for welcome in welcomes}) == len(welcomes)


def test_a_replayed_hello_counts_as_unauthenticated(recording: Recording, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp, "MAX_UNAUTHENTICATED", 3)
    connections = [recording.replay()[0] for _ in range(10)]
    assert recording.opened == []
    assert all(map(ended, connections[:7]))


@pytest.mark.parametrize(
    "data",
    [(1 << 30).to_bytes(LENGTH_PREFIX_BYTES, "little"), (32).to_bytes(LENGTH_PREFIX_BYTES, "little") + bytes(32)],
    ids=["long", "forged"],
)
def test_a_replayed_hello_admits_no_further_frame(recording: Recording, data: bytes) -> None:
    connection, _ = recording.replay()
    connection.sendall(data)
    assert ended(connection)
    assert recording.opened == []


def test_the_real_client_is_served_after_replays_and_not_evicted(
    recording: Recording, monkeypatch: pytest.MonkeyPatch
) -> None:
    recording.replay()
    poll_until(lambda: recording.client.receive() == b"", "the welcome")
    poll_until(lambda: recording.opened, "the server to open the memory")
    monkeypatch.setattr(tcp, "MAX_UNAUTHENTICATED", 1)
    first, *_ = [recording.replay()[0] for _ in range(4)]
    assert ended(first)
    recording.client.send(operation := ENCODE((1, 0)))
    poll_until(lambda: recording.client.receive() == operation, "a response")


def test_a_client_refuses_its_own_hello_as_a_welcome() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = ConnectingWire(*listener.getsockname(), public(new_key()), b"identity")
        with contextlib.closing(client), listener.accept()[0] as mirror:
            box = bytes(client._unsent[LENGTH_PREFIX_BYTES + PrivateKey.SIZE :])
            mirror.sendall(len(box).to_bytes(LENGTH_PREFIX_BYTES, "little") + box)
            with pytest.raises(ConnectionError, match="welcome is not valid"):
                poll_until(lambda: client.receive() is not None, "the welcome")
