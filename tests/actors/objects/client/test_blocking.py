"""How long a caller waits for one replica before it asks the next."""

from __future__ import annotations

import math
import socket
import time
from unittest.mock import Mock

import pytest

from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.model.regions import ENCODE
from rayrdma.replication.client import failover
from rayrdma.replication.consensus.serving import ClientRequest, ReadCall, Response
from rayrdma.transports.sealed import new_key, public
from rayrdma.transports.tcp import TcpCaller


@pytest.fixture(autouse=True)
def endless_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(failover, "INITIAL_ATTEMPT_TIMEOUT_S", 3600.0)


def dialer_with(*received: bytes | None) -> Mock:
    """Return a dialer whose connections receive these values in turn."""
    connection = Mock(unreachable=False, receive=Mock(side_effect=received))
    return (dialer := Mock(pid=lambda process: None, connect=lambda process: connection, reload=lambda: dialer))


def test_replicas_that_are_gone_do_not_make_it_wait_longer_for_the_next() -> None:
    client = LogClient(dialer_with(b"", b"", ENCODE(Response(1, b""))))
    client.ask(request := ReadCall("get", b""))
    client._failover.on_attempt(0.0)
    assert client._failover.deadline(request) == failover.INITIAL_ATTEMPT_TIMEOUT_S


def test_it_waits_for_answers_after_the_replica_beside_it_has_left() -> None:
    elected: list[int | None] = [3]
    client = LogClient(dialer := dialer_with(None, None, ENCODE(Response(1, b"late"))), lambda: elected[0])
    elected[0] = None
    assert (client.ask(ReadCall("get", b"")), dialer.connect(3).send.call_count) == (b"late", 1)


def test_it_has_no_patience_with_a_machine_that_does_not_answer() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        caller = TcpCaller(f"tcp://127.0.0.1:{full.getsockname()[1]}|{public(new_key())}|secret", 0)
        ask = ClientRequest(1, ReadCall("get", b""))
        caller.send(ask)  # the kernel drops whoever connects now, as a cut does
        client = LogClient(Mock())
        client._failover.on_attempt(time.monotonic())
        assert client._wait(ask, caller, None, math.inf) is None
        caller.close()
