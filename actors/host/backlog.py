"""Ends a run before the messages that nobody receives exhaust a node's RAM (X5)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.regions import ENCODE

MAX_QUEUED_BYTES = 1 << 30
"""The limit on the messages in one host that no process has received yet."""
CHECK_INTERVAL_BYTES = MAX_QUEUED_BYTES // 4
"""The traffic between two checks. Each visits all queued messages, so this keeps the cost per message constant."""
QUEUE_ENTRY_BYTES, MESSAGE_OVERHEAD_BYTES = 112, 200


def check_backlog(queued: Iterable[tuple[int, object]]) -> None:
    """Raise EnvironmentProblem if these messages, each given with its sender, take more than `MAX_QUEUED_BYTES`."""
    volumes: defaultdict[int, int] = defaultdict(int)
    seen = set()
    for sender, message in queued:
        volumes[sender] += QUEUE_ENTRY_BYTES
        if id(message) not in seen:  # receivers may share it
            seen.add(id(message))
            volumes[sender] += MESSAGE_OVERHEAD_BYTES + len(ENCODE(message))
    if (total := sum(volumes.values())) > MAX_QUEUED_BYTES:
        busiest = max(volumes, key=volumes.__getitem__)
        raise EnvironmentProblem(
            f"an actor's queue is full with {total >> 20:,} MiB of messages that no process has received, of which "
            f"p{busiest} has sent {volumes[busiest] / total:.0%}; let it send fewer, let the others receive them, or "
            "lower --processes-per-actor"
        )
