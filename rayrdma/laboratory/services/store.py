"""The state machine that a service replicates."""

from __future__ import annotations

import msgspec

from .messages import Request

Snapshot = tuple[dict[int, str | None], dict[tuple[int, int], tuple[int, str | None]]]


class KeyValueStore:
    """A key-value state machine that applies each request at most once, however often its client retries.

    Args:
        snapshot: the result of `snapshot`, or None for an empty store.

    Attributes:
        values: the value of each key that has been written.
    """

    def __init__(self, snapshot: bytes | None = None) -> None:
        state: Snapshot = ({}, {}) if snapshot is None else msgspec.msgpack.decode(snapshot, type=Snapshot)
        # The second table has the number and the result of each session's latest request.
        self.values, self._sessions = state

    def apply(self, request: Request) -> str | None:
        """Execute a request and return its result. For a retry, return the first result and change nothing."""
        session = request.client, request.session
        latest = self._sessions.get(session)
        if latest is not None and request.number <= latest[0]:
            # Nobody waits for the result of a request that is older than its session's latest.
            return latest[1] if request.number == latest[0] else None
        found = self.values.get(request.key)
        if request.operation == "write" or (request.operation == "swap" and found == request.expected):
            self.values[request.key] = request.value
        result = None if request.operation == "write" else found
        self._sessions[session] = request.number, result
        return result

    def snapshot(self) -> bytes:
        """Return the whole state. It has one value for each key, and at most one for each session."""
        return msgspec.msgpack.encode((self.values, self._sessions))
