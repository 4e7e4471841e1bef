"""Who calls an object while its leaders die: what the next one is told, and in which order."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from rayrdma.framework.caller.sessions.async_session import AsyncSession
from rayrdma.framework.caller.sessions.blocking import LogClient, result
from rayrdma.framework.core.client.session import AbandonedCommands
from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.serving import ClientRequest, Response
from rayrdma.framework.core.consensus.sessions import AskAgain, Opened, RequestRefused, UnknownSession
from rayrdma.framework.core.serde.calls import pack
from rayrdma.transports.local_socket import LocalSocket, LocalSocketClient
from tests.framework.log_double import LogDouble, log  # noqa: F401
from tests.leftovers import PATIENCE

_decode = msgspec.msgpack.Decoder(ClientRequest).decode


class Folder:
    """Of a log with one process, which has this socket and this number of the operating system."""

    def __init__(self, path: Path, pid: int) -> None:
        self._path, self._pid = str(path), pid

    def check_available(self) -> None:
        """It is there."""

    def next_candidate(self, process: int) -> int:
        return 0

    def reload(self):
        return self

    def pid(self, process: int) -> int:
        return self._pid

    def connect(self, process: int) -> LocalSocketClient:
        return LocalSocketClient(self._path)


class Leader:
    """Takes requests, and answers as the test says."""

    def __init__(self, path: Path) -> None:
        self._socket = LocalSocket(str(path), first=1)

    async def asked(self) -> ClientRequest:
        while (envelope := self._socket.receive()) is None:
            await asyncio.sleep(0)
        self._client = envelope.sender
        return _decode(envelope.payload)

    def answer(self, asked: ClientRequest, answer: Any) -> None:
        self._socket.send(self._client, 0, 0, Response(asked.number, answer))

    def die(self) -> None:
        self._socket.close()


def async_caller(path: Path, pid: int) -> AsyncSession:
    return AsyncSession(Folder(path, pid), AbandonedCommands())  # type: ignore[arg-type]


@pytest.mark.parametrize("refusals", [1, 2, 3])
def test_a_refused_number_does_not_block_later_calls(log: LogDouble, refusals: int) -> None:  # noqa: F811
    """The log waits for that number. After the first refusal, the no-op that takes its place is refused too."""
    client = LogClient(log)
    client.command("add", pack(["first"]))
    log.refusing = True
    for _ in range(refusals):
        assert client.command("add", pack(["refused"])) == RequestRefused("the log is full")
    log.refusing = False
    assert result(client.command("add", pack(["later"]), PATIENCE)) == ["first", "later"]


@pytest.mark.parametrize("local_response", [AskAgain(), UnknownSession(), None])
def test_a_call_in_an_expired_session_is_repeated_unless_the_local_replica_may_have_applied_it(
    log: LogDouble,  # noqa: F811
    local_response: Any,
) -> None:
    replica = SimpleNamespace(leader=0, try_execute=lambda request: local_response)
    client = LogClient(log, replica=replica)
    client._session.open(1 << 40)
    response = client.command("add", pack(["entry"]), PATIENCE)
    assert response == UnknownSession() if isinstance(local_response, AskAgain) else result(response) == ["entry"]


def test_after_an_interrupted_call_the_next_one_has_a_connection_of_its_own(tmp_path: Path) -> None:
    """Half an answer may be left on the old one."""

    class Interrupted:
        closed = False

        def send(self, request: ClientRequest) -> None:
            raise KeyboardInterrupt

        def close(self) -> None:
            self.closed = True

    connections = [Interrupted(), Interrupted()]
    left = iter(connections)
    folder = Folder(tmp_path, os.getpid())
    folder.connect = lambda process: next(left)  # type: ignore[assignment, method-assign, return-value]
    client = LogClient(folder)  # type: ignore[arg-type]
    for connection in connections:
        with pytest.raises(KeyboardInterrupt):
            client.ask(Command(1, 1, 1, "add", b""))
        assert connection.closed


def test_the_next_leader_is_told_of_refused_calls_in_their_places(tmp_path: Path) -> None:
    """The log waits for their numbers, and has those behind them asked for again until they come."""

    async def calls() -> None:
        leader = Leader(tmp_path / "socket")
        caller = async_caller(tmp_path / "socket", os.getpid())
        answers = [caller.call(method, b"", reads=False, stale=False) for method in ("give", "give", "add")]
        leader.answer(await leader.asked(), Opened(5))
        asked = [await leader.asked() for _ in answers]
        assert [each.request for each in asked] == [
            Command(5, number, 1, method, b"") for number, method in enumerate(("give", "give", "add"), 1)
        ]
        for each in asked[:2]:
            leader.answer(each, RequestRefused("too large"))
        assert [await answer for answer in answers[:2]] == 2 * [RequestRefused("too large")]
        for _ in range(2):
            await leader.asked()
        leader.die()
        leader = Leader(tmp_path / "socket")
        for number, method in enumerate(("nothing", "nothing", "add"), 1):
            while (each := await leader.asked()).request.number < number:
                pass  # on a busy machine it is asked twice
            assert each.request == Command(5, number, 1, method, b"")
            leader.answer(each, method.encode())
        assert await answers[2] == b"add"
        leader.die()

    asyncio.run(calls())


def test_a_read_comes_after_what_waits_for_a_session(tmp_path: Path) -> None:
    async def calls() -> None:
        leader = Leader(tmp_path / "socket")
        caller = async_caller(tmp_path / "socket", os.getpid())
        answers = [
            caller.call("add", b"", reads=False, stale=False),
            caller.call("count", b"", reads=True, stale=False),
        ]
        leader.answer(await leader.asked(), Opened(5))
        for request in Command(5, 1, 1, "add", b""), Command(5, 2, 1, "count", b""):
            asked = await leader.asked()
            assert asked.request == request
            leader.answer(asked, request.method.encode())
        assert await asyncio.gather(*answers) == [b"add", b"count"]
        leader.die()

    asyncio.run(calls())


def test_a_killed_leader_is_left_before_its_connection_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel takes some time to close what it had open."""
    monkeypatch.setattr("rayrdma.framework.core.client.failover.INITIAL_ATTEMPT_TIMEOUT_S", 60.0)

    async def call() -> None:
        leader = Leader(tmp_path / "socket")
        with subprocess.Popen(["sleep", "60"]) as process:
            caller = async_caller(tmp_path / "socket", process.pid)
            caller.call("count", b"", reads=True, stale=False)
            first = await leader.asked()
            process.kill()
            assert await leader.asked() == first, "it asks whoever is there now"
        leader.die()

    asyncio.run(call())
