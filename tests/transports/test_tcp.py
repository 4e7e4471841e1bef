"""The tcp transport: an operation takes effect once, however often it is sent; strangers have none carried out."""

from __future__ import annotations

import contextlib
import re
import select
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from nacl.public import Box, PrivateKey

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.operations import READ
from rayrdma.model.regions import ENCODE
from rayrdma.transports import sealed, tcp
from rayrdma.transports.local_socket import LocalSocket
from rayrdma.transports.sealed import AcceptedWire, ConnectingWire, Seal, new_key, public
from rayrdma.transports.tcp import TcpCaller, TcpEnd, TcpServer


class Slow:
    """Stands behind a server, and takes its time."""

    def __init__(self) -> None:
        self.frames: list[bytes] = []
        self.may_go_on = threading.Event()

    def apply(self, process: int, frame: bytes) -> bytes:
        self.frames.append(frame)
        self.may_go_on.wait()
        return frame


def serve(relay: Any, door: Callable[[int], str] = str, **options: Any) -> tuple[TcpServer, str]:
    server = TcpServer("tcp://127.0.0.1:*", lambda process: "secret", lambda part, process: relay, door, **options)
    return server, f"{server.address}|secret"


def wait_for(client: TcpEnd, reply: bytes) -> None:
    while client.take() != reply:  # answers to what was sent again come again, too
        time.sleep(0)


def frame(number: int) -> bytes:
    return ENCODE((number, 0, READ, "log", 0, None))


def test_what_is_sent_again_over_another_connection_is_carried_out_once() -> None:
    slow = Slow()
    _, address = serve(slow)
    end = TcpEnd(address, 0, process=1, life=3)
    for count in (1, 2):
        slow.may_go_on.clear()
        operation = frame(end.number())
        end.submit(operation)
        while len(slow.frames) < count:
            end.take()
        end._disconnect()
        slow.may_go_on.set()
        wait_for(end, operation)
    assert slow.frames == [frame((3 << 40) + 1), frame((3 << 40) + 2)]
    end.close()


@pytest.mark.parametrize("host", ["::1", "[::1]"])
def test_a_server_with_an_address_of_ipv6_is_reached(host: str) -> None:
    """Ray names a machine without brackets; a server that comes back reads its own address, which has them."""
    slow = Slow()
    slow.may_go_on.set()
    server = TcpServer(f"tcp://{host}:*", lambda process: "secret", lambda part, process: slow)
    assert re.match(r"tcp://\[::1\]:\d+\|", server.address)
    end = TcpEnd(f"{server.address}|secret", 0, process=1, life=0)
    end.submit(operation := frame(end.number()))
    wait_for(end, operation)
    end.close()


def test_a_late_answer_is_not_taken_for_that_to_the_next_operation() -> None:
    """A process does not wait for the answers of an instance that is over."""
    slow = Slow()
    _, address = serve(slow)
    end = TcpEnd(address, 0, process=1, life=0)
    end.submit(frame(1))
    while not slow.frames:
        end.take()
    assert end._wire is not None
    end._wire.send = lambda message: None  # type: ignore[method-assign]  # the network loses what follows
    end.submit(frame(2))
    slow.may_go_on.set()
    wait_for(end, frame(1))
    end._disconnect()
    wait_for(end, frame(2))
    end.close()


def test_a_server_that_comes_back_is_found_by_its_address() -> None:
    slow = Slow()
    slow.may_go_on.set()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    key = new_key()
    end = TcpEnd(f"tcp://127.0.0.1:{port}|{public(key)}|secret", 0, process=1, life=0)
    end.submit(frame(1))
    assert end.take() is None
    TcpServer(f"tcp://127.0.0.1:{port}", lambda process: "secret", lambda part, process: slow, key=key)
    wait_for(end, frame(1))
    with pytest.raises(EnvironmentProblem, match=f"cannot be served at tcp://127.0.0.1:{port}: .*in use"):
        TcpServer(f"tcp://127.0.0.1:{port}", lambda process: "secret", lambda part, process: slow)
    end.close()


def test_strangers_are_not_served_and_hold_up_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tcp, "MAX_UNAUTHENTICATED", 3)
    slow = Slow()
    slow.may_go_on.set()
    server, address = serve(slow)
    host, port, key = re.fullmatch(r"tcp://(.*):(\d+)\|(.*)", server.address).groups()  # type: ignore[union-attr]

    def connected(says: bytes, key: str = key) -> ConnectingWire:
        return ConnectingWire(host, int(port), key, says)

    silent = [socket.create_connection((host, int(port))) for _ in range(10)]
    for data in (b"GET / HTTP/1.1\r\n\r\n", bytes(4), b"\x20\0\0\0" + bytes(32), b"\xff\xff\xff\xff"):
        with socket.create_connection((host, int(port))) as scanner:
            scanner.sendall(data)
            assert ended(scanner)
    for wire in (connected(b"nonsense"), connected(ENCODE(("guessed", 0, 1))), connected(b"", public(new_key()))):
        with pytest.raises(ConnectionError):
            wait_until_it_ends(wire)
        wire.close()
    end = TcpEnd(address, 0, process=1, life=0)
    end.submit(frame(1))
    wait_for(end, frame(1))
    assert slow.frames == [frame(1)]
    assert all(map(ended, silent[:7])), "they were forgotten, for others came"
    for one in (*silent, end):
        one.close()


def wait_until_it_ends(wire: ConnectingWire) -> None:
    while True:
        wire.receive()


def ended(connection: socket.socket) -> bool:
    connection.settimeout(60)
    try:
        return connection.recv(1) == b""
    except ConnectionResetError:
        return True


def test_what_was_recorded_means_nothing_later() -> None:
    """Whoever is between two machines sends everything again."""
    slow = Slow()
    slow.may_go_on.set()
    server, address = serve(slow)
    host, _, port = server.address.partition("|")[0].removeprefix("tcp://").rpartition(":")
    with socket.create_server(("127.0.0.1", 0)) as between:
        end = TcpEnd(address.replace(port, str(between.getsockname()[1]), 1), 0, process=1, life=0)
        end.submit(frame(1))
        client, there = between.accept()[0], socket.create_connection((host, int(port)))
        recorded = b""
        for come, goes in ((client, there), (there, client), (client, there), (there, client)):
            while not select.select([come], [], [], 0)[0]:
                end.take()
            data = come.recv(4096)
            recorded += data if come is client else b""
            goes.sendall(data)
        wait_for(end, frame(1))
    assert b"log" not in recorded
    server.forget(0)  # it does not know the number any more
    with socket.create_connection((host, int(port))) as again:
        again.sendall(recorded)
        again.settimeout(60)
        with contextlib.suppress(ConnectionResetError):
            while again.recv(4096):
                pass
    assert slow.frames == [frame(1)]
    for one in (end, client, there):
        one.close()


@pytest.mark.parametrize("message", [b"", b"\0short\0", bytes(range(256)) * 400], ids=len)
def test_a_sealed_message_is_a_box_of_pynacl_and_opens_only_as_it_was_sent(message: bytes) -> None:
    mine, theirs = PrivateKey.generate(), PrivateKey.generate()
    seal = Seal(mine, bytes(theirs.public_key), 0)
    first, second = bytes(seal.encrypt(message)), bytes(seal.encrypt(message))
    assert Box(theirs, mine.public_key).decrypt(second, (2).to_bytes(Box.NONCE_SIZE, "little")) == message
    assert Seal(theirs, bytes(mine.public_key), 1).decrypt(first) == message
    for other in (second, first[:-1], first + b"\0", first[:-1] + bytes([first[-1] ^ 1]), b""):
        with pytest.raises(ConnectionError, match="modified or is out of sequence"):
            Seal(theirs, bytes(mine.public_key), 1).decrypt(other)


@pytest.mark.parametrize("piece", [1, 3, 20, 21, 25, 1000])
def test_messages_come_whole_however_the_network_cuts_them(monkeypatch: pytest.MonkeyPatch, piece: int) -> None:
    monkeypatch.setattr(sealed, "RECEIVE_BYTES", piece)
    key, messages = new_key(), [b"a", b"", b"hello", bytes(100), b"z"]
    with socket.create_server(("127.0.0.1", 0)) as listens:
        here = ConnectingWire(*listens.getsockname(), public(key), b"it is I")
        there = AcceptedWire(listens.accept()[0], key)
    heard = []
    while here.receive() is None:
        heard.append(there.receive())
    for message in messages:
        here.send(message)
    while heard[-1] != messages[-1]:
        heard.append(there.receive())
    assert [message for message in heard if message is not None] == [b"it is I", *messages]
    here.close()
    there.close()


def test_a_door_is_reached_from_afar(tmp_path: Path) -> None:
    door = LocalSocket(str(tmp_path / "3.door"), first=5)
    _, address = serve(None, lambda process: str(tmp_path / f"{process}.door"))
    caller = TcpCaller(address, 3)
    caller.send((1, "hello"))  # type: ignore[arg-type]
    assert caller.receive(0) is None
    while (envelope := door.receive()) is None:
        caller.receive(0)
    assert bytes(envelope.payload) == ENCODE((1, "hello"))
    door.send(envelope.sender, 0, 0, (2, "yes"))  # type: ignore[arg-type]
    assert caller.receive(60) == ENCODE((2, "yes"))
    long = bytes(20_000_000)  # more than the kernel takes at once, both ways
    caller._due, wire = 0.0, caller._wire  # it is long ago that it has connected
    caller.send(long)  # type: ignore[arg-type]
    while (envelope := door.receive()) is None:
        caller.receive(0)
    assert bytes(envelope.payload) == ENCODE(long)
    door.send(envelope.sender, 0, 0, long)
    while (echo := caller.receive(0.001)) is None:
        door.receive()  # which sends the rest
    assert echo == ENCODE(long)
    assert caller._wire is wire, "a message that takes a while needs no other connection"
    nobody = TcpCaller(address, 4)
    nobody.send((1, "hello"))  # type: ignore[arg-type]
    assert nobody.receive(60) == b""
    for one in (caller, nobody, door):
        one.close()
