"""Parsing and formatting of network endpoints, ``tcp://host:port``, for IPv4 and IPv6 hosts."""

from __future__ import annotations

import socket

TCP = "tcp://"


def host_and_port(address: str) -> tuple[str, int]:
    """Split an endpoint into host and port, ignoring any keys after ``|``. The port ``*`` (any free port) becomes 0.

    An IPv6 host may be in brackets or, as Ray reports it, without them. ZeroMQ also accepts both forms.
    """
    host, _, port = address.removeprefix(TCP).partition("|")[0].rpartition(":")
    return host.strip("[]"), 0 if port == "*" else int(port)


def family(host: str) -> socket.AddressFamily:
    """Return the address family, IPv4 or IPv6, of a socket that listens on this host or connects to it."""
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def endpoint_of(host: str, port: int) -> str:
    """Return ``tcp://host:port``, with an IPv6 host in brackets as in a URL."""
    return f"{TCP}[{host}]:{port}" if family(host) == socket.AF_INET6 else f"{TCP}{host}:{port}"
