"""The rule for when a round is over, which every engine applies.

A round is *at rest* when nothing more can happen in it. One that reaches its limit before it is over has no verdict.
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


def is_over(protocol: type[Protocol], *, at_rest: bool, all_finished: bool) -> bool:
    """Return whether a round is over, so that its verdict is final."""
    return at_rest or (all_finished and ends_when_finished(protocol))
