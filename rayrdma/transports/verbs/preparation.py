"""The wait, before a protocol instance, until a host's connections have its keys and are reconnected.

This takes a round trip to the agent and several commands to the device for each queue pair, so no fixed timeout suits
every run and every device. The wait therefore lasts as long as replies keep arriving.

Safety never depends on it. A connection that is not ready prepares itself during its first operation, whose latency
then includes that. This module needs no pyverbs.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from rayrdma.transports.connection import PENDING

if TYPE_CHECKING:
    from .connection import VerbsConnection

SILENCE_TIMEOUT_S = 1.0
"""If no agent replies for this long, those that are still awaited are taken to be crashed or unreachable."""
POLL_INTERVAL_S = 0.0001


class Preparation:
    """Waits for one host's connections before each instance. A silent agent delays only one instance."""

    def __init__(self) -> None:
        self._replies_at_timeout: dict[VerbsConnection, int] = {}

    def wait(self, connections: Sequence[VerbsConnection]) -> None:
        """Poll connections that have just been started, until each is ready or lost, or its agent is silent."""
        waiting, replies, deadline = connections, -1, 0.0
        while True:
            polled_at = time.monotonic()  # read before the polls, so that a pause of this process is no silence
            waiting = [each for each in waiting if each.lost is None and each.poll() is PENDING]
            if all(map(self._is_still_silent, waiting)):
                return
            earlier, replies = replies, sum(each.agent_replies for each in connections)
            if replies != earlier:
                deadline = time.monotonic() + SILENCE_TIMEOUT_S
            elif polled_at > deadline:
                self._replies_at_timeout |= {each: each.agent_replies for each in waiting}
                return
            time.sleep(POLL_INTERVAL_S)

    def _is_still_silent(self, connection: VerbsConnection) -> bool:
        return self._replies_at_timeout.get(connection) == connection.agent_replies
