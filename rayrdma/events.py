"""The events in the trace of a run, which a check finds in `Observation.trace`."""

from rayrdma.model.operations import Kind
from rayrdma.model.trace import (
    CameUp,
    Crashed,
    Decided,
    Delivered,
    Event,
    Issued,
    LeaderChanged,
    Lost,
    Noted,
    Paused,
    Refused,
    Responded,
    Restarted,
    Resumed,
    Sent,
    TookEffect,
    WentDown,
)

__all__ = [
    "CameUp",
    "Crashed",
    "Decided",
    "Delivered",
    "Event",
    "Issued",
    "Kind",
    "LeaderChanged",
    "Lost",
    "Noted",
    "Paused",
    "Refused",
    "Responded",
    "Restarted",
    "Resumed",
    "Sent",
    "TookEffect",
    "WentDown",
]
