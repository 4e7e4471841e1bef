"""Exit codes. Those from 64 on are of errors, in the manner of sysexits(3): see `rayrdma.model.errors`."""

from __future__ import annotations

VIOLATED, BLOCKED, INTERRUPTED = 1, 2, 130

EXPLAINED = (
    "Exit codes: 0 decided, or what was looked at holds. 1 violated: a check, or what is claimed, does not hold. 2 "
    "blocked or unknown. 64 wrong usage. 65 the protocol's code fails, or a recording does not fit it. 69 this machine "
    "or Ray lacks something or failed. 70 a fault of rayrdma. 74 output that can not be written. 130 interrupted."
)
"""For the help."""
