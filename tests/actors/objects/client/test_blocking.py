"""How long a caller waits for one replica before it asks the next."""

from __future__ import annotations

import math
import socket
from typing import Any
from unittest.mock import Mock

import pytest

from rayrdma.actors.objects.client.blocking import INITIAL_ATTEMPT_TIMEOUT_S, LogClient
from rayrdma.model.regions import ENCODE
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Response
from rayrdma.transports.sealed import new_key, public
from rayrdma.transports.tcp import TcpCaller


def asking(monkeypatch: pytest.MonkeyPatch, told: list[Any], elected: Any = None) -> tuple[LogClient, Mock]:
    """A client whose tries end at once with these."""
    client = LogClient(Mock(moved=False), elected)
    monkeypatch.setattr(client, "_attempt", tries := Mock(side_effect=told))
    return client, tries


def test_replicas_that_are_gone_do_not_make_it_wait_longer_for_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayrdma.actors.objects.client.blocking.time", Mock(monotonic=lambda: 0.0))
    client, tries = asking(monkeypatch, [None, None, Response(1, b"")])
    client.ask(ReadCall("get", b""))
    assert [call.args[1] for call in tries.call_args_list] == [INITIAL_ATTEMPT_TIMEOUT_S] * 3


def test_it_waits_for_answers_after_the_replica_beside_it_has_left(monkeypatch: pytest.MonkeyPatch) -> None:
    elected: list[int | None] = [3]
    client, _ = asking(monkeypatch, [Response(1, b"")], lambda: elected[0])
    elected[0] = None
    client.ask(ReadCall("get", b""))
    caller = Mock(unreachable=False, receive=Mock(side_effect=[None, None, ENCODE(Response(2, b"late"))]))
    assert client._wait(ClientRequest(2, ReadCall("get", b"")), caller, None, math.inf, 0) == Response(2, b"late")


def test_it_has_no_patience_with_a_machine_that_does_not_answer() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        caller = TcpCaller(f"tcp://127.0.0.1:{full.getsockname()[1]}|{public(new_key())}|secret", 0)
        ask = ClientRequest(1, ReadCall("get", b""))
        caller.send(ask)  # the kernel drops whoever connects now, as a cut does
        assert LogClient(Mock())._wait(ask, caller, None, math.inf, 0.01) is None
        caller.close()
