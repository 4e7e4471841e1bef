"""ZeroMQ sockets. Network traffic is encrypted with CurveZMQ, so only a peer that knows the address can connect.

A network address is ``tcp://host:port|key``, where the key is the listener's public key. The connecting side has a key
too. A host that sends messages always uses the same key and is identified by it. Other clients use a new key for
each connection, and identify themselves with a secret, which the encryption protects.
"""

from __future__ import annotations

from socket import AF_INET6
from typing import Any

import zmq

from .endpoints import TCP, family, host_and_port

RECONNECT_TIMEOUT_MS, HANDSHAKE_MS = 1_000, 5_000
"""Milliseconds after which a client reconnects: the first if the peer does not respond, the second if the key handshake
does not finish.
"""


def context() -> Any:
    """Return the shared ZeroMQ context, with its socket limit raised to the maximum.

    Over verbs, each connection to a memory has a socket, and many of those can share one OS process.
    """
    shared: Any = zmq.Context.instance()
    shared.set(zmq.MAX_SOCKETS, shared.get(zmq.SOCKET_LIMIT))
    return shared


def new_key() -> str:
    """Generate a private CurveZMQ key."""
    return zmq.curve_keypair()[1].decode()


def listen(socket: Any, endpoint: str, key: str = "") -> str:
    """Bind a socket to ``ipc://...`` or ``tcp://host:port``, and return its address.

    The port ``*`` means any free port.

    Args:
        key: the private key; a new one is generated if it is empty. A restarted listener must reuse its key for its old
            address to stay valid.

    Raises:
        zmq.ZMQError: the endpoint cannot be bound.
    """
    public = ""
    if endpoint.startswith(TCP):
        key = key or new_key()
        public = "|" + zmq.curve_public(key.encode()).decode()
        socket.set(zmq.CURVE_SERVER, 1)
        socket.set(zmq.CURVE_SECRETKEY, key.encode())
        socket.set(zmq.ZAP_ENFORCE_DOMAIN, 1)  # consult the ZAP authenticator only for sockets that `guard` has set up
    _choose_family(socket, endpoint)
    socket.bind(endpoint)
    return f"{socket.get(zmq.LAST_ENDPOINT).decode()}{public}"


def connect(socket: Any, address: str, key: str = "", may_lose: bool = True) -> None:
    """Connect to an address, whose listener may start later.

    Args:
        key: the private key; a new one is generated if it is empty.
        may_lose: whether to replace a connection whose peer is silent, and lose what is in flight on it.
    """
    endpoint, _, server = address.partition("|")
    if server:
        private = (key or new_key()).encode()
        socket.set(zmq.CURVE_SERVERKEY, server.encode())
        socket.set(zmq.CURVE_PUBLICKEY, zmq.curve_public(private))
        socket.set(zmq.CURVE_SECRETKEY, private)
        # Reconnect quickly, because a network partition may end soon. The kernel's own retries back off to a minute.
        socket.set(zmq.HEARTBEAT_IVL, RECONNECT_TIMEOUT_MS if may_lose else 0)
        socket.set(zmq.CONNECT_TIMEOUT, RECONNECT_TIMEOUT_MS)
        socket.set(zmq.HANDSHAKE_IVL, HANDSHAKE_MS)
    _choose_family(socket, endpoint)
    socket.connect(endpoint)


def _choose_family(socket: Any, endpoint: str) -> None:
    """Enable IPv6 only for an IPv6 endpoint. With it enabled, ZeroMQ reports IPv4 addresses in IPv6 form."""
    socket.set(zmq.IPV6, endpoint.startswith(TCP) and family(host_and_port(endpoint)[0]) == AF_INET6)
