"""Endpoints on a network, ``tcp://host:port``, with hosts of IPv4 or IPv6."""

from __future__ import annotations

import socket

TCP = "tcp://"


def host_and_port(address: str) -> tuple[str, int]:
    """Split an endpoint, which keys may follow after ``|``. The port ``*``, which means any free one, becomes 0.

    An IPv6 host may stand in brackets or, as Ray gives it, without; ZeroMQ takes both, too.
    """
    host, _, port = address.removeprefix(TCP).partition("|")[0].rpartition(":")
    return host.strip("[]"), 0 if port == "*" else int(port)


def family(host: str) -> socket.AddressFamily:
    """The kind of socket that listens at this host, or reaches it."""
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def endpoint_of(host: str, port: int) -> str:
    """The endpoint as a URL has it, with an IPv6 host in brackets."""
    return f"{TCP}[{host}]:{port}" if family(host) == socket.AF_INET6 else f"{TCP}{host}:{port}"
