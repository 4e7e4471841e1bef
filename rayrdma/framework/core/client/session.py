"""A client's side of a session: it numbers commands, and tracks those that the log may not have consumed.

The log executes a session's commands in order, so each sequence number must be consumed by its command or by a no-op.
A command whose caller stopped waiting is *abandoned*. It may still be on its way to the log, and must not execute after
a later call. The next call therefore first *settles* it: afterwards it has either executed or never will.
"""

from __future__ import annotations

from typing import Any

import msgspec

from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.sessions import NeverExecuted, RequestRefused, UnknownSession
from rayrdma.process_state import per_process


class Session:
    """One session at a time with a log.

    Ctrl-C may interrupt a method anywhere. The statements are ordered so that no sequence number is skipped or reused.

    Attributes:
        id: the id that the log has assigned; 0 if a session must be opened before the next command.
        last: the sequence number of the latest command.
        unsettled: the commands whose sequence numbers may not have been consumed, by number in ascending order.
    """

    def __init__(self) -> None:
        self.open(0)

    def open(self, session_id: int) -> None:
        """Switch to the session that the log has just opened."""
        self.id = self.last = 0
        self.unsettled: dict[int, Command] = {}
        self.id = session_id

    def close(self) -> None:
        """Stop using the current session."""
        self.open(0)

    def next_command(self, method: str, arguments: bytes) -> Command:
        """Return a command with the next sequence number, and record it as unsettled."""
        number, unsettled = self.last + 1, self.unsettled
        command = Command(self.id, number, next(iter(unsettled)) if unsettled else number, method, arguments)
        unsettled[number] = command
        self.last = number
        return command

    def on_response(self, command: Command, response: Any, repeated: bool) -> bool:
        """Record the response to a command or its no-op, and return whether to make the call again in a new session.

        Args:
            repeated: whether the command was sent more than once. If so, it may have executed before its session
                expired, and making the call again could execute it twice, unless the log knows better.
        """
        is_expired = isinstance(response, UnknownSession)
        if command.session == self.id:
            if is_expired:
                self.close()
            elif type(response) is not RequestRefused:  # a rejected command may not have consumed its sequence number
                if command.number > self.last:  # `next_command` was interrupted
                    self.last = command.number
                self.unsettled.pop(command.number, None)
        return is_expired and (not repeated or type(response) is NeverExecuted)


def noop_for(command: Command) -> Command:
    """Return a no-op that consumes the sequence number of ``command``, unless that command has already executed."""
    # The empty arguments cannot be unpacked, so no method runs, even if the actor has one with this name.
    return msgspec.structs.replace(command, method="nothing", arguments=b"")


class AbandonedCommands:
    """The abandoned commands of this process for one log.

    All threads and event loops share them, because a task may change threads and a session may change owners. There is
    no lock: updates are single dict or set operations, and settling a command twice is harmless.

    Attributes:
        pending: the request that settles each command, by session and sequence number: the command itself or its no-op.
    """

    def __init__(self) -> None:
        self.pending: dict[tuple[int, int], Command] = {}

    def add(self, command: Command) -> None:
        """Record a command that must be settled before this process sends the log another call."""
        self.pending[command.session, command.number] = command
        with_pending.add(self)

    def add_unsettled(self, session: Session) -> None:
        """Abandon a session's unsettled commands. They may never reach the log, so no-ops take their places."""
        for command in session.unsettled.values():
            self.add(noop_for(command))

    def discard(self, command: Command) -> None:
        """Mark a command as settled."""
        self.pending.pop((command.session, command.number), None)
        if not self.pending:
            with_pending.discard(self)

    def clear(self) -> None:
        """Drop all commands, because the log is gone or they belong to the parent process."""
        self.pending.clear()
        with_pending.discard(self)


with_pending: set[AbandonedCommands] = per_process(set)
"""Strong references that keep pending commands alive after the handle that issued them is garbage-collected."""
