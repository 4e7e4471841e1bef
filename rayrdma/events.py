"""The events in the trace of a run, which a check finds in `Observation.trace`."""

from rayrdma.model.operations import Kind
from rayrdma.model.trace import (
    Crashed,
    Decided,
    Delivered,
    Event,
    Issued,
    LeaderChanged,
    Noted,
    Paused,
    Refused,
    Responded,
    Restarted,
    Resumed,
    Sent,
    TookEffect,
)

__all__ = [
    "Crashed",
    "Decided",
    "Delivered",
    "Event",
    "Issued",
    "Kind",
    "LeaderChanged",
    "Noted",
    "Paused",
    "Refused",
    "Responded",
    "Restarted",
    "Resumed",
    "Sent",
    "TookEffect",
]
