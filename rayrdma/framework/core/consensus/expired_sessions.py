"""How far the sessions that have recently expired had come.

If more callers wait than the log has sessions, their sessions expire while they wait. A caller that has resent its
command could not tell whether it was executed, and would have to fail. A replica that has applied the expiry can.

This knowledge is not replicated state. It is in no snapshot or digest, and changes only the reply to a command that is
not executed in either case. A replica that lacks it gives the cautious reply.
"""

from __future__ import annotations

from collections import OrderedDict

from rayrdma.framework.core.consensus.entries import Command
from rayrdma.framework.core.consensus.sessions import NeverExecuted, UnknownSession

RETENTION_NS = 60 * 10**9
"""The minimum log time for which an expiry is remembered. A waiting caller resends its command every few seconds."""


class ExpiredSessions:
    """The last sequence numbers of the sessions that have expired in the slots that this replica has applied."""

    def __init__(self) -> None:
        self._expiries: OrderedDict[int, tuple[int, int]] = OrderedDict()  # the log time and the number, oldest first

    def add(self, session_id: int, last: int, time_ns: int) -> None:
        """Record an expiry, and forget the old ones."""
        self._expiries[session_id] = time_ns, last
        while next(iter(self._expiries.values()))[0] < time_ns - RETENTION_NS:
            self._expiries.popitem(last=False)

    def reply_to(self, command: Command) -> UnknownSession:
        """Return the reply to a command whose session is not open."""
        expiry = self._expiries.get(command.session)
        return NeverExecuted() if expiry is not None and command.number > expiry[1] else UnknownSession()
