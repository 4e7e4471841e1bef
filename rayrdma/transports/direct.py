"""Memory operations that are posted directly to a connection, without a protocol process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from rayrdma.model.operations import Kind
from rayrdma.model.regions import Record


class Plain(Record, frozen=True):
    """A register value with an opaque payload. Typically that is sixteen words, about 64 bytes when encoded."""

    payload: bytes


@dataclass(slots=True)
class Direct:
    """One memory operation, in the form that `Connection.post` accepts."""

    kind: Kind
    argument: Any = None
    region: str = "plain"
    register: int = 0
