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
import time
from collections.abc import Callable
from typing import Any

from rayrdma.replication.consensus.entries import Command
from rayrdma.replication.consensus.sessions import AskAgain

SOON = 0.005
"""The pause before a command that was too early is resubmitted. Its predecessor may reach the log by another route."""
WAKES = 1.0
"""The longest time that a waiting thread sleeps before it checks that another thread is still submitting."""
MANY = 100
"""Above this number of sessions, those without a waiting thread are dropped, because their callers may have died."""


class Session:
    """The buffered commands of one client session.

    Attributes:
        kept: the commands that have not been executed yet, by sequence number.
        awaited: the sequence numbers of the commands that a thread is waiting for.
        answers: the responses to awaited commands, by sequence number.
        busy: whether a thread is submitting one of this session's commands.
    """

    def __init__(self) -> None:
        self.kept: dict[int, Command] = {}
        self.awaited: set[int] = set()
        self.answers: dict[int, Any] = {}
        self.busy = False


class Turns:
    """The reorder buffer of one gateway: it submits each session's commands in the order of their sequence numbers.

    Args:
        submit: executes a command and returns its response. It raises AskAgain if an earlier command is missing.
        max_blocked: how many threads may wait without a timeout.
        overflow_timeout: seconds that any further thread waits before Ray has to retry its call.
    """

    def __init__(self, submit: Callable[[Command], Any], max_blocked: int, overflow_timeout: float) -> None:
        self._ask, self._threads, self._patience = submit, max_blocked, overflow_timeout
        self._changed = threading.Condition()
        self._sessions: dict[int, Session] = {}
        self._waiting = 0

    def answer(self, command: Command) -> Any:
        """Buffer a command, wait until it has been executed in its session's order, and return its response.

        Raises:
            AskAgain: the wait has timed out to free the thread. The command stays buffered, and Ray retries the call.
        """
        with self._changed:
            if len(self._sessions) > MANY:
                self._sessions = {name: session for name, session in self._sessions.items() if session.awaited}
            session = self._sessions.setdefault(command.session, Session())
            session.kept[command.number] = command
            session.awaited.add(command.number)
            self._waiting += 1
            deadline = math.inf if self._waiting <= self._threads else time.monotonic() + self._patience
            self._changed.notify_all()  # the submitting thread may be waiting for this command
        try:
            return self._wait(session, command.number, deadline)
        finally:
            with self._changed:
                self._waiting -= 1
                session.awaited.discard(command.number)
                session.answers.pop(command.number, None)
                if not session.kept and not session.awaited:
                    self._sessions.pop(command.session, None)

    def _wait(self, session: Session, number: int, deadline: float) -> Any:
        while True:
            with self._changed:
                while session.busy and number not in session.answers and time.monotonic() < deadline:
                    self._changed.wait(min(WAKES, deadline - time.monotonic()))
                if number in session.answers:
                    return session.answers[number]
                if time.monotonic() >= deadline:
                    raise AskAgain(early=True)
                session.busy = True
            try:
                self._hand_over(session, session.kept[min(session.kept)])
            finally:
                with self._changed:
                    session.busy = False
                    self._changed.notify_all()

    def _hand_over(self, session: Session, first: Command) -> None:
        try:
            response = self._ask(first)
        except AskAgain as again:
            if not again.early:
                raise
            with self._changed:
                if first.number == min(session.kept):
                    self._changed.wait(SOON)
            return
        with self._changed:
            session.kept.pop(first.number, None)
            if first.number in session.awaited:
                session.answers[first.number] = response
