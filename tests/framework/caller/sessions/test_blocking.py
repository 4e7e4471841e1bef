"""How long a blocking caller waits for one replica, and what it leaves behind when it is interrupted."""

from __future__ import annotations

import contextlib
import math
import re
import socket
import sys
import time
from itertools import count
from unittest.mock import Mock

import pytest

from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.core.client import failover
from rayrdma.framework.core.consensus.entries import Batch, MemorySet
from rayrdma.framework.core.consensus.serving import ClientRequest, ReadCall, Response
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.model.regions import ENCODE
from rayrdma.transports.sealed import new_key, public
from rayrdma.transports.tcp import TcpCaller
from tests.framework.core.client.test_pipeline import Recorder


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


class LazyLog:
    """A dialer and its connection. A request is applied when the client waits for it, or else by `apply_delayed`."""

    single_node, unreachable = True, False
    next_candidate = pid = close = lambda self, *_: None

    def __init__(self):
        self.machine, self.slots, self.sent = Recorder(), count(1), []
        self.sessions = Sessions(self.machine, 9, MemorySet(0, (0,)), 1 << 20, 1 << 20)

    def connect(self, process):
        return self

    def send(self, message):
        self.sent.append(message)

    def receive(self, timeout):
        tracer = sys.gettrace()
        sys.settrace(None)  # the log is in another process, so it is not interrupted
        reply = ENCODE(Response(self.sent[-1].number, self.apply(self.sent[-1].request)))
        sys.settrace(tracer)
        return reply

    def apply(self, request):
        return self.sessions.apply(next(self.slots), Batch(0, 0, (request,)))[0]

    def apply_delayed(self):
        for message in self.sent:
            self.apply(message.request)


@pytest.mark.parametrize("before", ["no session", "a session", "an unsettled command"])
def test_an_interrupt_at_any_line_neither_blocks_nor_overtakes_the_next_command(before: str) -> None:
    for position in count():
        client, steps, previous = LogClient(log := LazyLog()), count(), sys.gettrace()
        if before != "no session":
            client.command("add", b"1")
        if before == "an unsettled command":
            log.send(ClientRequest(0, client._session.next_command("add", b"2")))

        def trace(frame, event, _, position=position, steps=steps):
            if event == "line" and next(steps) == position:
                raise KeyboardInterrupt
            return trace if re.match(r"rayrdma.*\.(client|sessions)\.", frame.f_globals["__name__"]) else None

        with contextlib.suppress(KeyboardInterrupt):
            try:
                sys.settrace(trace)
                client.command("add", b"3")
            finally:
                sys.settrace(previous)
        assert client.command("add", b"4") == b"4"
        log.apply_delayed()
        assert log.machine.executed[before != "no session" :] in ([3, 4], [4])
        if next(steps) <= position:
            break
    assert position > 30
