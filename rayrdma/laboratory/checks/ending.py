"""The rule for when a round is over, which every engine applies.

A round is *at rest* when nothing more can happen in it. One that reaches its limit before it is over has no verdict.

A round that *goes on* may never come to rest, so it can be over once all have finished. But a process that is only
``settled`` could still decide, after a timer of its own or of another process. The round then *lingers* until every
pending timer is an endless one. If it reaches its limit meanwhile, it is over provided that each of them has repeated.
"""

from __future__ import annotations

from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.model.protocol import Protocol

from .registry import demands_trace


def ends_when_finished(protocol: type[Protocol]) -> bool:
    """Return whether a round is over once every live, correct process has finished, even if it is not at rest.

    The protocol's own checks must see what follows, except those of a built-in log, whose replicas serve for ever.
    """
    return protocol.goes_on and (issubclass(protocol, ReplicatedLog) or not demands_trace(protocol))


def may_linger(protocol: type[Protocol]) -> bool:
    """Return whether a round lingers if a process is only settled. A built-in log ends when its clients have."""
    return protocol.goes_on and protocol.decides and not issubclass(protocol, ReplicatedLog)


def is_over(protocol: type[Protocol], *, at_rest: bool, all_finished: bool, may_decide: bool) -> bool:
    """Return whether a round is over, so that its verdict is final.

    Args:
        may_decide: whether a process that is only settled still has an event ahead that the round waits for.
    """
    return at_rest or (all_finished and ends_when_finished(protocol) and not may_decide)
