"""Extends the blocking driver of the client protocol with several commands in one round trip.

Threads and locks: as in `blocking`, a client must be used by one thread at a time.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import Any

from ray.exceptions import GetTimeoutError

from rayrdma.framework.caller.sessions.blocking import LogClient
from rayrdma.framework.caller.sessions.connections import new_nonce
from rayrdma.framework.core.client.pipeline import Call, Pipeline
from rayrdma.system.steady_clock import monotonic


class GroupClient(LogClient):
    """A `LogClient` that can also send commands as a `CommandGroup`."""

    def commands(self, calls: Sequence[tuple[str, bytes]], timeout: float) -> list[Any]:
        """Execute commands in order, each exactly once, and return their responses.

        The commands share requests, slots and writes to storage as far as their sizes allow. They are no transaction.
        If this method raises, any of them may have been executed. They always travel through the leader's socket.

        Args:
            calls: the method and the packed arguments of each command.
        """
        pipeline = Pipeline(self._failover, self._session, self._abandoned, self._numbers, new_nonce)
        pipeline.group_size, started_at = len(calls), monotonic()
        responses: dict[int, Any] = {}
        try:
            for index, (method, arguments) in enumerate(calls):
                pipeline.submit(Call(method, arguments, on_response=partial(responses.__setitem__, index)), started_at)
            while len(responses) < len(calls):
                reply, redirect = self._attempt(pipeline.next_attempt(), started_at + timeout), None
                if reply is not None and (redirect := pipeline.on_reply(reply, monotonic())) is None:
                    continue
                if monotonic() >= started_at + timeout:
                    raise GetTimeoutError(f"the actor did not respond within {timeout} seconds")
                self._connections.switch(redirect)
                time.sleep(self._failover.next_retry_delay())
            for response in responses.values():
                if isinstance(response, BaseException):
                    raise response
        except BaseException:
            self._abandoned.add_unsettled(self._session)
            raise
        return [responses[index] for index in range(len(calls))]
