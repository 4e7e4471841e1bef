"""The heartbeats of an actor's replicas, as they are stored in the memories."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Region
from rayrdma.system.process.omega import HEARTBEATS


class Priority(IntEnum):
    """A replica's position in an election. Lower is better."""

    PREFERRED = 0
    """The user has asked for this replica to lead, so it even replaces a healthy leader."""
    HOSTED = 1
    JOINED = 2
    """The replica runs in a user's program, which would delay all callers whenever it is busy."""


class Heartbeat(msgspec.Struct, array_like=True, frozen=True):
    """One heartbeat of a replica.

    Attributes:
        count: grows with each heartbeat, also across the incarnations of a process.
        claim: the number of the latest claim to the lead that the replica knows; 0 if there is none.
        is_claimant: whether that claim is the replica's own.
        has_flights: whether it waits for the results of calls that it has made to Ray.
        is_behind: whether it would have to load or compare a state before it could lead.
    """

    count: int
    claim: int = 0
    is_claimant: bool = False
    priority: Priority = Priority.HOSTED
    has_flights: bool = False
    is_behind: bool = False


NO_HEARTBEAT = Heartbeat(-1)
EXECUTING = Heartbeat(-2)
"""What a memory actor reports instead of the heartbeat of a process on its node that is executing a call."""


def heartbeat_region(n: int) -> Region:
    """Return the memory region for the heartbeats of ``n`` replicas."""
    return Region(HEARTBEATS, registers=n, of=Heartbeat, permission=everyone(n), register_bytes=32)
