"""The size limit for proposals in Byzantine protocols over memory.

Correct processes copy proposals into their own registers, so an oversized value from a Byzantine process would exhaust
their space.
"""

from __future__ import annotations

from typing import Any

from rayrdma.model.errors import UsageError
from rayrdma.model.regions import ENCODE

MAX_PROPOSAL_BYTES = 256
"""The maximum encoded size of a proposed value in the Byzantine protocols that write to memory."""


def fits(value: Any, most: int = MAX_PROPOSAL_BYTES) -> bool:
    """Return whether the encoding of ``value`` is within a size limit. ``most`` is that limit, in bytes."""
    return len(ENCODE(value)) <= most


def check_fits(value: Any) -> None:
    """Raise UsageError if ``value`` is too large to be proposed."""
    if not fits(value):
        raise UsageError(
            f"a proposed value of {len(ENCODE(value))} bytes is too long; the limit is {MAX_PROPOSAL_BYTES}"
        )
