"""Calls through Ray whose object has left its pool: the pool's actor makes them at the object's new place (N2).

The pool's log has given each a ticket, which counts those of its session. That is its number in a session of the other
log. So it is carried out once, and in its order, however often Ray makes the call again.
"""

from __future__ import annotations

import pickle
from contextlib import suppress
from functools import lru_cache
from typing import Any

from ray.exceptions import GetTimeoutError

from rayrdma.actors.objects.client.blocking import result
from rayrdma.actors.objects.client.session_pool import Callers
from rayrdma.actors.objects.hosting.reorder_buffer import Turns
from rayrdma.actors.objects.node.errors import ObjectStopped
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.replication.pools.member_table import NotHere
from rayrdma.replication.pools.pool_machine import WHERE
from rayrdma.replication.serde.calls import pack

WAITING, TURN = 16, 0.05
"""So many calls may wait for as long as it takes; others only for so many seconds, for neighbours need threads, too."""
PATIENCE = 1.0
"""Seconds after which a call is made again."""


class Forwarder:
    """That of one actor.

    Args:
        pool: calls the pool.
        birth: of the pool. Two logs name their sessions alike.
    """

    def __init__(self, pool: Callers, birth: str) -> None:
        self._pool, self._birth = pool, birth
        self._turns = Turns(self._ask, WAITING, TURN)
        self._session = lru_cache(maxsize=1024)(self._open)

    def answer(self, command: Command, ticket: int) -> Any:
        """What comes of a command that the pool has answered with a ticket; 0: its object is nowhere.

        Raises:
            AskAgain: that takes long, and others need the thread.
        """
        if not ticket:
            raise ObjectStopped
        method, _, origin = command.method.rpartition("@")
        done_below = max(1, ticket - (command.number - command.done_below))
        both = command.session << 64 | int(origin, 16)
        return self._turns.answer(Command(both, ticket, done_below, method, command.arguments))

    def _ask(self, command: Command) -> Any:
        with suppress(GetTimeoutError):
            callers, session = self._session(command.session)
            forwarded = Command(session, command.number, command.done_below, command.method, command.arguments)
            with callers.one() as caller:
                return caller.client.ask(forwarded, PATIENCE)
        raise AskAgain(early=True)

    def _open(self, both: int) -> tuple[Callers, int]:
        """Who calls the object's new place, and the session there."""
        where: bool | str | bytes = ""
        with suppress(NotHere):
            where = result(self._pool.call(WHERE, pack((f"{both % (1 << 64):016x}",)), False))
        if where is False:
            raise ObjectStopped
        if not isinstance(where, bytes):
            raise EnvironmentProblem(f"the object takes no calls: {where}") if where else GetTimeoutError
        callers: Callers = pickle.loads(where).callers
        with callers.one() as caller:
            return callers, caller.client.open(f"{self._birth} {both}", PATIENCE)
