"""The log over shared memory, where a command is answered within the call that asks for it."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import pytest

from rayrdma.framework.caller.sessions.connections import decode_reply
from rayrdma.framework.core.consensus.entries import Command, Open
from rayrdma.framework.core.consensus.serving import ClientRequest
from rayrdma.framework.core.serde.calls import unpack
from rayrdma.laboratory.bench.log import ADD, GET, SteppedReplica, temporary_log_directory
from rayrdma.transports.local_socket import LocalSocketClient

COMMANDS = 3_000
"""More than the stack has levels."""


@pytest.mark.slow
def test_who_is_answered_may_ask_at_once() -> None:
    with temporary_log_directory() as folder, closing(SteppedReplica(folder, 0)) as leader:
        leader.open()

        def answered(answer: Any) -> None:
            leader.on_response(answer)
            if leader.number < COMMANDS:
                leader.replica.submit(leader.command(), answered)

        leader.replica.submit(leader.command(), answered)
        while leader.answered < COMMANDS:
            leader.step()
        assert leader.count == COMMANDS


def test_requests_that_have_come_together_are_decided_in_one_slot() -> None:
    with temporary_log_directory() as folder, closing(SteppedReplica(folder, 0)) as leader:
        leader.open()
        clients = [LocalSocketClient(folder.membership.socket_path(0)) for _ in range(10)]

        def ask_all(requests: list[Any]) -> list[Any]:
            for client, request in zip(clients, requests, strict=True):
                client.send(ClientRequest(1, request))
            leader.step()
            return [decode_reply(client.receive(1) or b"").answer for client in clients]

        leader.step()  # it lets them in
        sessions = [opened.session for opened in ask_all([Open(str(number)) for number in range(10)])]
        decided = leader.replica.state.applied
        *added, read = ask_all([*(Command(session, 1, 1, "add", ADD) for session in sessions[1:]), GET])
        assert leader.replica.state.applied == decided + 1
        assert [unpack(answer) for answer in added] == [*range(1, 10)]
        assert unpack(read) == 9, "a read sees what was asked for before it"
