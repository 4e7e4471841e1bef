"""The rule for when a round is over, which every engine applies.

A round is *at rest* when nothing more can happen in it. One that reaches its limit before it is over has no verdict.

A round that *goes on* may never come to rest, so it is stopped once all have finished, and its verdict covers only what
has run. Up to the user's limit, it first *lingers* while a process is only ``settled``, since any event may make that
one decide, or while a process awaits a new timer, which unlike a heartbeat has not shown what follows it. If both hold
at the limit, the round has no verdict.
"""

from __future__ import annotations

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.protocol import Protocol

from .registry import demands_trace


def ends_when_finished(protocol: type[Protocol]) -> bool:
    """Return whether a round is over once every live, correct process has finished, even if it is not at rest.

    The protocol's own checks must see what follows, except those of a built-in log or a service, which never rest.
    """
    serves = issubclass(protocol, ReplicatedLog) or ends_with_clients(protocol)
    return protocol.goes_on and (serves or not demands_trace(protocol))


def ends_with_clients(protocol: type[Protocol]) -> bool:
    """Return whether a protocol is a `Service`, whose round ends with its clients, whatever its checks are."""
    return hasattr(protocol, "_ends_with_clients")


def may_linger(protocol: type[Protocol]) -> bool:
    """Return whether a round can linger. A built-in log ends when its clients have."""
    return protocol.goes_on and protocol.decides and not issubclass(protocol, ReplicatedLog)


def is_over(protocol: type[Protocol], *, at_rest: bool, all_finished: bool, may_decide: bool) -> bool:
    """Return whether a round is over, so that its verdict is final.

    Args:
        may_decide: whether the round lingers or, at its limit, has both reasons to.
    """
    return at_rest or (all_finished and ends_when_finished(protocol) and not may_decide)
