"""Authentication of the peers of a network inbox, through ZeroMQ's authentication protocol (ZAP).

Each peer's public key maps to its host's id. ZeroMQ attaches that id to every message, so the receiver knows the
sender whatever the message claims. A peer with an unknown key is rejected before it can send anything.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping
from functools import cache
from typing import Any

import zmq
from zmq.utils import z85

from .sockets import context

SENDER = "User-Id"
"""The ZeroMQ message property that holds the authenticated sender's id."""


class _Guard:
    """The thread that answers ZAP requests for all guarded sockets of this process.

    It starts at the first call of `admit`. Peers that connect before then wait.
    """

    def __init__(self) -> None:
        self.thread = threading.Thread(target=self._run, name="guard", daemon=True)
        self.numbers: dict[bytes, bytes] = {}
        self._asked: Any = context().socket(zmq.REP)
        self._asked.bind("inproc://zeromq.zap.01")

    def _run(self) -> None:
        while True:
            version, request, *_, key = self._asked.recv_multipart()
            number = self.numbers.get(z85.encode(key), b"")
            self._asked.send_multipart((version, request, b"200" if number else b"400", b"", number, b""))


_the_guard = cache(_Guard)


def guard(socket: Any) -> None:
    """Make a socket accept only the peers that are `admitted <admit>`. Call this before the socket is bound."""
    _the_guard()
    socket.set(zmq.ZAP_DOMAIN, b"inbox")


def admit(addresses: Mapping[int, str]) -> None:
    """Allow the given hosts to connect. Each is recognised by the public key in the address of its own inbox."""
    guard = _the_guard()
    guard.numbers |= {address.rpartition("|")[2].encode(): b"%d" % number for number, address in addresses.items()}
    if not guard.thread.is_alive():
        guard.thread.start()
