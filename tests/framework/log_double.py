"""A leader on a thread, with the real sessions and sockets, whose requests a test can delay or refuse."""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from rayrdma.framework.caller.sessions.blocking import result
from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet
from rayrdma.framework.core.consensus.serving import ClientRequest, ReadCall, Redirect, Response
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused, Sessions
from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.calls import pack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient

_decode = msgspec.msgpack.Decoder(ClientRequest).decode


class Journal:
    def __init__(self) -> None:
        self.entries: list[str] = []

    def add(self, entry: str) -> list[str]:
        self.entries.append(entry)
        return list(self.entries)

    def get(self) -> list[str]:
        return list(self.entries)


class LogDouble:
    """It is also the folder by which callers find it.

    Attributes:
        stalled: whether commands are put aside, as by a leader that is paused. `deliver_stalled` applies them.
        refusing: whether commands are refused, as by a log that is full.
        error: what callers are told when they ask why there is no response.
        delay_s: by which each response is late.
    """

    prefers_local_reads = False
    single_node = True

    def __init__(self, path: Path) -> None:
        self.path = str(path)
        self.stalled = self.refusing = False
        self.error: Exception | None = None
        self.delay_s = 0.0
        self.put_aside: list[Command] = []
        self._sessions = Sessions(ActorMachine(Journal()), 100, MemorySet(0, (0,)), 1 << 20, 64)
        self._slot, self._applying = 0, threading.Lock()
        self._socket, self._closed = LocalSocket(self.path, first=1), False
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def check_available(self) -> None:
        if self.error is not None:
            raise self.error

    def reload(self) -> Any:
        return self

    def next_candidate(self, process: int) -> int:
        return 0

    def pid(self, process: int) -> int | None:
        return os.getpid()

    def connect(self, process: int) -> Any:
        return LocalSocketClient(self.path)

    def deliver_stalled(self) -> list[str]:
        """Apply the commands that were put aside, and return the entries after that."""
        for command in self.put_aside:
            self._apply(command)
        return result(self._sessions.read("get", pack()))

    def _apply(self, request: Any) -> Any:
        with self._applying:
            self._slot += 1
            return self._sessions.apply(self._slot, Batch(0, 0, (request,)))[0]

    def _serve(self) -> None:
        due: deque[tuple[float, int, Response | Redirect]] = deque()
        while not self._closed:
            while due and due[0][0] <= time.monotonic():
                _, client, reply = due.popleft()
                self._socket.send(client, 0, 0, reply)
            if not self._socket.is_ready(0.005) or (message := self._socket.take()) is None:
                continue
            ask = _decode(message[1])
            request = ask.request.command if isinstance(ask.request, WaitCall) else ask.request
            if isinstance(request, ReadCall):
                answer: Any = self._sessions.read(request.method, request.arguments)
            elif isinstance(request, Command) and self.stalled:
                self.put_aside.append(request)
                continue
            else:
                refused = self.refusing and isinstance(request, Command)
                answer = RequestRefused("the log is full") if refused else self._apply(request)
            reply = Redirect(ask.number, 0, True) if isinstance(answer, AskAgain) else Response(ask.number, answer)
            due.append((time.monotonic() + self.delay_s, message[0], reply))

    def close(self) -> None:
        self._closed = True
        self._thread.join()
        self._socket.close()


@pytest.fixture
def log(tmp_path: Path) -> Iterator[LogDouble]:
    double = LogDouble(tmp_path / "socket")
    yield double
    double.close()
