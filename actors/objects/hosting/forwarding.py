"""Forwards ``.remote()`` calls to an actor that has left its pool and become a stand-alone actor.

The pool rejects a command for an actor that has left, without executing it (rule N2 in ``pool_machine.py``), and adds a
*ticket*: the count of that session's rejected commands for that actor. The pool's gateway uses the ticket as the
command's sequence number in a session of the actor's new log. The command is therefore executed once and in order,
however often Ray retries the call.

Forwarding runs on the gateway's Ray threads. It has no threads of its own, and no lock but the reorder buffer's.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from functools import lru_cache
from typing import Any

from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.hosting.reorder_buffer import ReorderBuffer
from rayrdma.actors.objects.node.errors import ActorStopped
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.client.failover import ARGUMENT_BYTES_PER_S
from rayrdma.replication.client.session import noop_for
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.interface import UPGRADE
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import LOCATE_MEMBER
from rayrdma.replication.serde.calls import pack

MAX_BLOCKED_FORWARDS, FORWARD_OVERFLOW_TIMEOUT_S = 8, 0.05
"""How many forwarded calls may block a thread indefinitely, and how long any further call may block before Ray has to
retry it. The limit leaves threads for the pool's other actors.
"""
FORWARD_ATTEMPT_TIMEOUT_S = 1.0
"""The timeout of each request to the actor's new log, besides the time for its arguments. A retry follows."""


class Forwarder:
    """Forwards the commands that one of a pool's gateways receives for actors that have left the pool.

    Args:
        pool: the sessions through which to ask the pool where an actor is now.
        instance_id: the pool's instance id. It qualifies session ids, which are unique only within one log.
    """

    def __init__(self, pool: SessionPool, instance_id: str) -> None:
        self._pool, self._pool_instance_id = pool, instance_id
        self._reorder_buffer = ReorderBuffer(self._submit, MAX_BLOCKED_FORWARDS, FORWARD_OVERFLOW_TIMEOUT_S)
        self._session = lru_cache(maxsize=1024)(self._open_session)
        self._waiting: dict[tuple[int, int], Command] = {}  # by the session and number that a command had in the pool

    def forward(self, command: Command, ticket: int) -> Any:
        """Execute a command at its actor's new location, and return the response.

        Args:
            command: the command as the pool received it. Its method has the form ``method@actor_id``.
            ticket: the number with which the pool rejected the command; 0 if the actor no longer exists.
        Raises:
            ActorStopped: the actor no longer exists.
            NotHere: the command is an upgrade, which its caller must repeat at the new location.
            AskAgain: the command has waited too long while threads are scarce, so Ray must retry the call.
        """
        if not ticket:
            raise ActorStopped
        method, _, actor_id = command.method.rpartition("@")
        done_below = max(1, ticket - (command.number - command.done_below))
        session_key = command.session << 64 | int(actor_id, 16)
        forwarded = Command(session_key, ticket, done_below, method, command.arguments)
        self._waiting[command.session, command.number] = forwarded
        try:
            if method == UPGRADE:  # its argument is valid only in a pool
                self._reorder_buffer.execute(noop_for(forwarded))
                raise NotHere
            return self._reorder_buffer.execute(forwarded)
        finally:
            self._waiting.pop((command.session, command.number), None)

    def fill_after(self, finished: Command) -> None:
        """Let a session's next command run, given that its caller has finished all commands up to this one.

        A call that was cancelled may have got a ticket. Ray has dropped that call, so nobody would forward it.
        """
        blocked = self._waiting.get((finished.session, finished.number + 1))
        if blocked is not None and blocked.number > 1:
            with suppress(GetTimeoutError):  # the actor is still being moved, and the caller will ask again
                callers, session = self._session(blocked.session)
                with callers.borrow() as caller:
                    caller.fill(Command(session, blocked.number - 1, blocked.done_below, "", b""))

    def _submit(self, command: Command) -> Any:
        with suppress(GetTimeoutError):
            callers, session = self._session(command.session)
            forwarded = Command(session, command.number, command.done_below, command.method, command.arguments)
            with callers.borrow() as caller:
                return caller.ask(forwarded, FORWARD_ATTEMPT_TIMEOUT_S + len(command.arguments) / ARGUMENT_BYTES_PER_S)
        raise AskAgain(early=True)

    def _open_session(self, session_key: int) -> tuple[SessionPool, int]:
        """Return the session pool for an actor's new location, and the id of the forwarding session there.

        Args:
            session_key: the caller's session id in the pool, followed by the 64 bits of the actor id.
        Raises:
            GetTimeoutError: the actor is still being moved.
        """
        location: bool | str | bytes = ""
        with suppress(NotHere):
            location = result(self._pool.call(LOCATE_MEMBER, pack((f"{session_key % (1 << 64):016x}",)), False))
        if location is False:
            raise ActorStopped
        if not isinstance(location, bytes):
            raise EnvironmentProblem(f"the actor cannot accept calls: {location}") if location else GetTimeoutError
        callers: SessionPool = pickle.loads(location).callers
        with callers.borrow() as caller:
            return callers, caller.open(f"{self._pool_instance_id} {session_key}", FORWARD_ATTEMPT_TIMEOUT_S)
