"""Exit codes of the command line. Codes from 64 to 74 follow sysexits(3); `rayrdma.model.errors` defines them."""

from __future__ import annotations

VIOLATED, BLOCKED, INTERRUPTED = 1, 2, 130

EXIT_CODES_HELP = (
    "Exit codes: 0 success. 1 a check or a claim is violated. 2 blocked, timed out or unknown. 64 usage error. "
    "65 the protocol's code failed, or a replay differs from its recording. 69 this host or Ray failed, or lacks a "
    "requirement. 70 internal error in rayrdma. 74 output cannot be written. 130 interrupted."
)
"""The list of exit codes at the end of ``rayrdma --help``."""
