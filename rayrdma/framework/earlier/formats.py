"""The formats of stored commands, and the decoder for data that does not state its format.

A stored batch, a stored snapshot and a command's `Moment` carry the `FORMAT` under which their commands first ran.
`rules` says what each number means. Releases up to 0.4.0 stored none. Only this module interprets the signs that they
left instead.
"""

from __future__ import annotations

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.version import FORMAT, VERSION

UNNUMBERED = 0
"""The default of each ``format`` field, and so its value in the data of releases up to 0.4.0."""
KEY_SUFFIX = b"\1"
"""Ends each new key. Release 0.4.0 ignores the number, and would replay a key of 32 bytes under the rules of 0.3.0."""
_FORMATS_BY_KEY_BYTES = {0: 3, 16: 4, 32: 5}
_LAST_UNNUMBERED = 6


class LaterFormat(EnvironmentProblem):
    """Stored data is from a later release than this one."""


def check_format(number: int) -> int:
    """Return a stored number, unless a later release has stored it, whose commands this one cannot replay."""
    if number > FORMAT:
        raise LaterFormat(
            f"the data was stored in format {number}, but rayrdma {VERSION} reads formats up to {FORMAT}; "
            "install the release that stored it, or a later one"
        )
    return number


def command_format(number: int, key: bytes) -> int:
    """Return the format of a batch or a command, given its stored number and its secret."""
    if number != UNNUMBERED:
        return check_format(number)
    return _FORMATS_BY_KEY_BYTES.get(len(key), _LAST_UNNUMBERED)


def snapshot_format(number: int, early_pickles: tuple[str, ...] | None) -> int:
    """Return the format of a snapshot, given these two fields. All those before 0.4.0 count as 0.3.0."""
    if number != UNNUMBERED:
        return check_format(number)
    return _LAST_UNNUMBERED - 1 if early_pickles is None else _LAST_UNNUMBERED
