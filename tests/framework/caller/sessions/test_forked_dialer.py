"""A forked child decides without Ray whether an actor on other nodes is gone, because Ray would hang."""

import socket
from types import SimpleNamespace

import pytest

from rayrdma.framework.caller.sessions import placement_dialers
from rayrdma.framework.node.errors import ActorStopped


def test_a_child_gives_up_only_when_every_port_is_closed(monkeypatch):
    monkeypatch.setattr(placement_dialers, "forks", SimpleNamespace(parent_had_ray=True))
    monkeypatch.setattr(placement_dialers, "ray", SimpleNamespace(is_initialized=lambda: True))
    monkeypatch.setattr(placement_dialers, "connection", lambda: pytest.fail("the child has used Ray"))
    with socket.socket() as first, socket.socket() as second:
        for port in first, second:
            port.bind(("127.0.0.1", 0))
        shares = [SimpleNamespace(address=f"tcp://127.0.0.1:{port.getsockname()[1]}") for port in (first, second)]
        dialer = placement_dialers.RemoteDialer("counter", "instance", shares)
        with pytest.raises(ActorStopped, match="'spawn'"):
            dialer.check_available()
        second.listen()
        dialer.check_available()
