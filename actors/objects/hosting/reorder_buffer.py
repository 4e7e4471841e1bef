"""Puts the commands that reach a gateway out of order back into their session's order.

Ray delivers a call once it has resolved the call's arguments, so a later command can arrive first. The buffer keeps
each command from its arrival until it is submitted to the log, even if the thread that brought it has given up. A
gateway has few threads, and all of them could otherwise be waiting for a command that has not arrived yet.

The buffer has no thread of its own: the waiting threads take turns submitting, one per session at a time. A single
condition variable guards all state, and is released while a command is being submitted.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from typing import Any

from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain
from rayrdma.steady_clock import monotonic

RESUBMIT_DELAY_S = 0.005
"""The pause before a command that was too early is resubmitted. Its predecessor may reach the log by another route."""
WAITER_CHECK_INTERVAL_S = 1.0
"""The longest time that a waiting thread sleeps before it checks that another thread is still submitting."""
MAX_BUFFERED_SESSIONS = 100
"""Above this number of sessions, those without a waiting thread are dropped, because their callers may have died."""


class BufferedSession:
    """The buffered commands of one client session.

    Attributes:
        pending: the commands that have not been executed yet, by sequence number.
        awaited: the sequence numbers of the commands that a thread is waiting for.
        responses: the responses to awaited commands, by sequence number.
        submitting: whether a thread is submitting one of this session's commands.
    """

    def __init__(self) -> None:
        self.pending: dict[int, Command] = {}
        self.awaited: set[int] = set()
        self.responses: dict[int, Any] = {}
        self.submitting = False


class ReorderBuffer:
    """The reorder buffer of one gateway: it submits each session's commands in the order of their sequence numbers.

    Args:
        submit: executes a command and returns its response. It raises AskAgain if an earlier command is missing.
        max_blocked: how many threads may wait without a timeout.
        overflow_timeout: seconds that any further thread waits before Ray has to retry its call.
    """

    def __init__(self, submit: Callable[[Command], Any], max_blocked: int, overflow_timeout: float) -> None:
        self._submit, self._max_blocked, self._overflow_timeout_s = submit, max_blocked, overflow_timeout
        self._changed = threading.Condition()
        self._sessions: dict[int, BufferedSession] = {}
        self._waiter_count = 0

    def execute(self, command: Command) -> Any:
        """Buffer a command, wait until it has been executed in its session's order, and return its response.

        Raises:
            AskAgain: the wait has timed out to free the thread. The command stays buffered, and Ray retries the call.
        """
        with self._changed:
            if len(self._sessions) > MAX_BUFFERED_SESSIONS:
                self._sessions = {name: session for name, session in self._sessions.items() if session.awaited}
            session = self._sessions.setdefault(command.session, BufferedSession())
            session.pending[command.number] = command
            session.awaited.add(command.number)
            self._waiter_count += 1
            deadline = math.inf if self._waiter_count <= self._max_blocked else monotonic() + self._overflow_timeout_s
            self._changed.notify_all()  # the submitting thread may be waiting for this command
        try:
            return self._wait(session, command.number, deadline)
        finally:
            with self._changed:
                self._waiter_count -= 1
                session.awaited.discard(command.number)
                session.responses.pop(command.number, None)
                if not session.pending and not session.awaited:
                    self._sessions.pop(command.session, None)

    def _wait(self, session: BufferedSession, number: int, deadline: float) -> Any:
        while True:
            with self._changed:
                while session.submitting and number not in session.responses and monotonic() < deadline:
                    self._changed.wait(min(WAITER_CHECK_INTERVAL_S, deadline - monotonic()))
                if number in session.responses:
                    return session.responses[number]
                if monotonic() >= deadline:
                    raise AskAgain(early=True)
                session.submitting = True
            try:
                self._submit_oldest(session, session.pending[min(session.pending)])
            finally:
                with self._changed:
                    session.submitting = False
                    self._changed.notify_all()

    def _submit_oldest(self, session: BufferedSession, first: Command) -> None:
        try:
            response = self._submit(first)
        except AskAgain as again:
            if not again.early:
                raise
            with self._changed:
                if first.number == min(session.pending):
                    self._changed.wait(RESUBMIT_DELAY_S)
            return
        with self._changed:
            session.pending.pop(first.number, None)
            if first.number in session.awaited:
                session.responses[first.number] = response
