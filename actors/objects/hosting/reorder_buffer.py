"""Commands that come to one of Ray's actors before those that they follow: it hands them over in their order.

A command comes once Ray has resolved its arguments. From then on it is kept, and has its turn whether a thread waits
for it or not: an actor has few of them, and all may wait for one that has not come yet.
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
"""Seconds until it is tried again to hand over a command. The one before it may come another way."""
WAKES = 1.0
"""Seconds after which who waits looks whether somebody hands over what he waits for."""
MANY = 100
"""So many sessions are known before those are forgotten that nobody waits for: their callers may have died."""


class Session:
    """What has come of one caller.

    Attributes:
        kept: by their numbers.
        answers: for those in ``awaited``.
        busy: whether a thread hands over what is kept.
    """

    def __init__(self) -> None:
        self.kept: dict[int, Command] = {}
        self.awaited: set[int] = set()
        self.answers: dict[int, Any] = {}
        self.busy = False


class Turns:
    """Those of one actor.

    Args:
        ask: gives the answer to a command, or raises AskAgain.
        threads: so many may wait for as long as it takes.
        patience: seconds for which the others do. Then Ray has to make the call again.
    """

    def __init__(self, ask: Callable[[Command], Any], threads: int, patience: float) -> None:
        self._ask, self._threads, self._patience = ask, threads, patience
        self._changed = threading.Condition()
        self._sessions: dict[int, Session] = {}
        self._waiting = 0

    def answer(self, command: Command) -> Any:
        """What came of a command, when its turn has come.

        Raises:
            AskAgain: that takes long, and others need the thread.
        """
        with self._changed:
            if len(self._sessions) > MANY:
                self._sessions = {name: session for name, session in self._sessions.items() if session.awaited}
            session = self._sessions.setdefault(command.session, Session())
            session.kept[command.number] = command
            session.awaited.add(command.number)
            self._waiting += 1
            until = math.inf if self._waiting <= self._threads else time.monotonic() + self._patience
            self._changed.notify_all()  # who hands over may have waited for this one
        try:
            return self._wait(session, command.number, until)
        finally:
            with self._changed:
                self._waiting -= 1
                session.awaited.discard(command.number)
                session.answers.pop(command.number, None)
                if not session.kept and not session.awaited:
                    self._sessions.pop(command.session, None)

    def _wait(self, session: Session, number: int, until: float) -> Any:
        while True:
            with self._changed:
                while session.busy and number not in session.answers and time.monotonic() < until:
                    self._changed.wait(min(WAKES, until - time.monotonic()))
                if number in session.answers:
                    return session.answers[number]
                if time.monotonic() >= until:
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
            answer = self._ask(first)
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
                session.answers[first.number] = answer
