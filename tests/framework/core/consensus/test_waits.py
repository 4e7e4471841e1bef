"""Commands that the leader holds until they can succeed: each is carried out once, in turn, for nobody who has gone."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from rayrdma.framework.caller.sessions.connections import decode_reply
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.serving import ClientRequest
from rayrdma.framework.core.consensus.waits import WaitCall, digest_of
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS, unpack
from rayrdma.framework.core.serde.values import dump
from rayrdma.laboratory.bench.log import ADD, SteppedReplica, temporary_log_directory
from rayrdma.model.regions import ENCODE
from rayrdma.transports.local_socket import LocalSocketClient
from rayrdma.transports.message_stream import LAST


@pytest.fixture
def leader() -> Iterator[SteppedReplica]:
    with temporary_log_directory() as folder, closing(SteppedReplica(folder, 0)) as leader:
        leader.folder = folder
        yield leader


class Waiter:
    """Wants to add one to a counter as soon as it is another number."""

    def __init__(self, leader: Any) -> None:
        self.leader = leader
        self.connect()
        self.session = self.ask(Open(str(id(self)))).session

    def connect(self) -> None:
        self.client = LocalSocketClient(self.leader.folder.membership.socket_path(0))
        self.leader.step()

    def ask(self, request: Any) -> Any:
        self.client.send(ClientRequest(1, request))
        self.leader.step()
        return self.answer()

    def answer(self) -> Any:
        reply = self.client.receive(0)
        return None if reply is None else decode_reply(reply).answer

    def call(self, seen: int) -> WaitCall:
        command = Command(self.session, 1, 1, "add", ADD)
        return WaitCall("get", NO_ARGUMENTS, digest_of(dump(seen, "")), in_turn=True, command=command)

    def wait(self, seen: int) -> Any:
        return self.ask(self.call(seen))


def test_all_who_wait_get_what_they_want_in_their_order_but_for_who_has_gone(leader: Any) -> None:
    waiters = [Waiter(leader) for _ in range(4)]
    assert [waiter.wait(0) for waiter in waiters] == [None] * 4
    waiters[1].client.close()
    assert waiters[0].wait(0) is None, "who asks again keeps his place"
    leader.open()
    leader.replica.submit(leader.command(), leader.on_response)
    leader.step()
    assert [unpack(waiters[each].answer()) for each in (0, 2, 3)] == [2, 3, 4]
    assert leader.count == 4


def test_who_hands_a_command_in_again_is_told_what_came_of_it(leader: Any) -> None:
    waiter = Waiter(leader)
    assert unpack(waiter.wait(7)) == 1
    waiter.client.close()
    waiter.connect()
    assert unpack(waiter.wait(1)) == 1, "it does not wait for what it has changed itself"
    assert leader.count == 1


WAITS = """
import socket, sys
end = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
end.connect(sys.argv[1])
end.send(bytes.fromhex(sys.argv[2]))
print(flush=True)
sys.stdin.read()
"""


def test_nothing_is_done_for_who_has_just_been_killed(leader: Any) -> None:
    request = LAST + ENCODE(ClientRequest(1, Waiter(leader).call(0)))
    program = [sys.executable, "-S", "-c", WAITS, leader.folder.membership.socket_path(0), request.hex()]
    with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        other.stdout.readline()
        leader.step()
        other.kill()
        leader.open()
        leader.replica.submit(leader.command(), leader.on_response)
        leader.step()
        assert leader.count == 1
