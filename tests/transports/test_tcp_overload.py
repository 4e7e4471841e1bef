"""A process that is busy with a long method does not stall the memory server of its node."""

from __future__ import annotations

import contextlib
import errno
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import msgspec
import pytest

from rayrdma.framework.common import background_failures
from rayrdma.model.regions import ENCODE
from rayrdma.transports import local_socket
from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient
from rayrdma.transports.tcp import ACCEPT_JOB, ACCEPT_PAUSE_S, SERVE_JOB, TcpCaller, TcpEnd
from tests.transports.test_tcp import frame, serve

CALLERS = 200
"""More than the backlog of a `LocalSocket` holds."""


def poll_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.0005)


class Echo:
    def apply(self, process: int, frame: bytes) -> bytes:
        return frame


class Node:
    """A server with a memory, and a process that reads its socket only when the test says so."""

    def __init__(self, directory: Path) -> None:
        self.path = str(directory / "0.socket")
        self.process = LocalSocket(self.path, first=1)
        report = partial(background_failures.update, self.path)
        self.server, self._address = serve(Echo(), lambda process: self.path, report=report)
        self._memory = TcpEnd(self._address, 0, process=1, life=0)
        self._callers: list[TcpCaller] = []

    def connect(self) -> TcpCaller:
        self._callers.append(TcpCaller(self._address, 0))
        return self._callers[-1]

    def call(self, message: object) -> TcpCaller:
        """Connect a new caller and hand its whole request to the server."""
        caller = self.connect()
        caller.send(message)  # type: ignore[arg-type]

        def sent() -> bool:
            assert caller.receive(0) is None
            return caller._handshake_done and caller._wire is not None and not caller._wire._unsent

        poll_until(sent, "the server to take a request")
        return caller

    def check_memory_responds(self) -> None:
        self._memory.submit(operation := frame(self._memory.number()))
        poll_until(lambda: self._memory.take() == operation, "the memory")

    def response(self, caller: TcpCaller) -> bytes | None:
        """Let the process echo its requests until a caller has a response."""
        responses = []

        def step() -> bool:
            while (request := self.process.take()) is not None:
                self.process.send(request[0], 0, 0, msgspec.Raw(request[1]))  # type: ignore[arg-type]
            responses.append(caller.receive(0))
            return responses[-1] is not None

        poll_until(step, "a response")
        return responses[-1]

    def close(self) -> None:
        for end in (*self._callers, self._memory):
            end.close()
        self.process.close()


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with contextlib.closing(Node(tmp_path)) as node:
        yield node


def test_callers_beyond_the_backlog_wait_without_stalling_the_memory(node: Node) -> None:
    callers = [node.call(number) for number in range(CALLERS)]
    node.check_memory_responds()
    assert [node.response(caller) for caller in callers] == [ENCODE(number) for number in range(CALLERS)]


def test_a_large_request_waits_without_stalling_the_memory(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_socket, "REQUEST_SEND_TIMEOUT_S", 3600)
    request = bytes(range(256)) * 8_000
    caller = node.call(request)
    poll_until(lambda: caller.delivered, "the request to arrive")
    for _ in range(3):  # by the last one the server has read all of the request
        node.check_memory_responds()
    assert node.response(caller) == ENCODE(request)


def test_queued_callers_that_disconnect_are_dropped(node: Node) -> None:
    callers = [node.call(number) for number in range(CALLERS)]
    poll_until(lambda: node.server._queued, "a queue")
    for caller in callers:
        caller.close()
    poll_until(lambda: not (node.server._queued or node.server._callers), "the server to drop them")
    assert node.response(node.call("later")) == ENCODE("later")


def test_queued_callers_are_notified_when_the_process_ends(node: Node) -> None:
    callers = [node.call(number) for number in range(CALLERS)]
    node.check_memory_responds()
    node.process._listener.close()
    assert [caller.receive(30) for caller in callers] == [b""] * CALLERS


@pytest.mark.parametrize("wait", [False, True])
def test_a_local_client_does_not_wait_for_a_full_backlog_to_drain(node: Node, wait: bool) -> None:
    with contextlib.ExitStack() as clients, pytest.raises(BlockingIOError):  # noqa: PT012
        for _ in range(CALLERS):
            clients.callback(LocalSocketClient(node.path, wait).close)


@pytest.mark.slow
def test_a_server_without_descriptors_keeps_serving_and_accepts_again_later(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    attempts: list[float] = []

    def fail(listener: socket.socket) -> None:
        attempts.append(time.monotonic())
        raise OSError(errno.EMFILE, "Too many open files")

    node.check_memory_responds()
    caller = node.connect()
    with monkeypatch.context() as patch:
        patch.setattr(socket.socket, "accept", fail)
        caller.send("late")  # type: ignore[arg-type]
        poll_until(
            lambda: len(attempts) >= 5 and ACCEPT_JOB in background_failures.failures(node.path), "repeated attempts"
        )
        node.check_memory_responds()
    assert node.response(caller) == ENCODE("late")
    assert attempts[1] - attempts[0] >= ACCEPT_PAUSE_S
    assert set(caplog.messages) == {f"{ACCEPT_JOB} failed: OSError: [Errno 24] Too many open files"}
    assert len(caplog.messages) < len(attempts)
    poll_until(lambda: not background_failures.failures(node.path), "the recovery")


@pytest.mark.slow
def test_an_unexpected_error_ends_one_connection_and_not_the_server(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise MemoryError("no buffer")

    with monkeypatch.context() as patch:
        patch.setattr(LocalSocketClient, "enqueue", fail)
        caller = node.connect()
        caller.send("request")  # type: ignore[arg-type]
        poll_until(lambda: caller.receive(0) or SERVE_JOB in background_failures.failures(node.path), "the error")
        node.check_memory_responds()
    assert node.response(caller) == ENCODE("request")
    assert set(caplog.messages) == {f"{SERVE_JOB} failed: MemoryError: no buffer"}
    poll_until(lambda: not background_failures.failures(node.path), "the recovery")
