"""``ACK`` and ``NAK``, the two responses of a memory that are not values (P19, section 3)."""

from __future__ import annotations

import enum
from typing import Final, Literal


class Outcome(enum.Enum):
    """A memory's response: ``ACK`` for a successful write, ``NAK`` for any operation that it rejected."""

    ACK = "ack"
    NAK = "nak"

    def __repr__(self) -> str:
        return self.name


ACK: Final = Outcome.ACK
NAK: Final = Outcome.NAK
Nak = Literal[Outcome.NAK]
