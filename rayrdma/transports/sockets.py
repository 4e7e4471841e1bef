"""ZeroMQ's sockets. What leaves the host is encrypted, and only who was told the address gets in (CurveZMQ).

An address on a network is ``tcp://host:port|key``, with the public key of who listens there. Who connects has one, too.
A process that sends messages always has the same, and is known by it. Others have a new one each time, and say by a
secret whom they speak for; nobody can overhear it.
"""

from __future__ import annotations

from socket import AF_INET6
from typing import Any

import zmq

from .endpoints import TCP, family, host_and_port

ALIVE_MS, HANDSHAKE_MS = 1_000, 5_000
"""Without a sign of life for so long, or without having agreed on keys, who connects tries again."""


def context() -> Any:
    """ZeroMQ's own, with room for every pair of processes: many of them share an operating system's process."""
    shared: Any = zmq.Context.instance()
    shared.set(zmq.MAX_SOCKETS, shared.get(zmq.SOCKET_LIMIT))
    return shared


def new_key() -> str:
    """A private key."""
    return zmq.curve_keypair()[1].decode()


def listen(socket: Any, endpoint: str, key: str = "") -> str:
    """Listen at ``ipc://...`` or ``tcp://host:port``; with ``*`` as the port, one that is free. Gives the address.

    Args:
        key: the private one; it has to be the same again for those who know the address from before.
    Raises:
        zmq.ZMQError: nobody can listen there.
    """
    public = ""
    if endpoint.startswith(TCP):
        key = key or new_key()
        public = "|" + zmq.curve_public(key.encode()).decode()
        socket.set(zmq.CURVE_SERVER, 1)
        socket.set(zmq.CURVE_SECRETKEY, key.encode())
        socket.set(zmq.ZAP_ENFORCE_DOMAIN, 1)  # only where there is a guard, he is asked
    _choose_family(socket, endpoint)
    socket.bind(endpoint)
    return f"{socket.get(zmq.LAST_ENDPOINT).decode()}{public}"


def connect(socket: Any, address: str, key: str = "") -> None:
    """Connect to who listens there, now or later, with this private key or a new one."""
    endpoint, _, server = address.partition("|")
    if server:
        private = (key or new_key()).encode()
        socket.set(zmq.CURVE_SERVERKEY, server.encode())
        socket.set(zmq.CURVE_PUBLICKEY, zmq.curve_public(private))
        socket.set(zmq.CURVE_SECRETKEY, private)
        # A cut may be over soon; the kernel itself would try again after ever longer pauses, of a minute in the end.
        socket.set(zmq.HEARTBEAT_IVL, ALIVE_MS)
        socket.set(zmq.CONNECT_TIMEOUT, ALIVE_MS)
        socket.set(zmq.HANDSHAKE_IVL, HANDSHAKE_MS)
    _choose_family(socket, endpoint)
    socket.connect(endpoint)


def _choose_family(socket: Any, endpoint: str) -> None:
    """ZeroMQ knows IPv6 only if it is told to, and then would write an IPv4 address as one of IPv6."""
    socket.set(zmq.IPV6, endpoint.startswith(TCP) and family(host_and_port(endpoint)[0]) == AF_INET6)
