"""The formats of stored commands, and the decoder for data that does not state its format.

A stored batch, a stored snapshot and a command's `Moment` carry the `FORMAT` under which their commands first ran.
A replay must behave as that release did, so code compares the number with the constants here. Releases up to 0.4.0
stored no number. Only this module interprets the signs that they left instead.
"""

from __future__ import annotations

from rayrdma.model.errors import EnvironmentProblem
from rayrdma.version import FORMAT, VERSION

UNNUMBERED = 0
"""The default of each ``format`` field, and so its value in the data of releases up to 0.4.0."""
FIRST_STORED_FORMAT = 3
"""Release 5ff93e9. Its commands have the real clock and generators, and no outcomes."""
FORMAT_WITH_OUTCOMES = 4
"""Release 0.2.0. Commands take time and random numbers from the log, and replays are compared with their outcomes."""
FORMAT_WITH_CALLS = 5
"""Release 0.3.0. Methods can call Ray and other actors, and digests cover large results and whole arrays."""
FORMAT_WITH_STEPS = 6
"""Release 0.4.0. Methods can call steps, and pickles follow the serializers that are registered with Ray."""
FORMAT_WITH_CANCEL_TREES = 7
"""Release 0.5.0. A cancellation reaches all the work that only the cancelled coroutine waits for."""
FORMAT_WITH_QUEUE_LIMIT = 7
"""The same release. The calls that are queued for ``max_concurrency`` have a limit of their own."""
FORMAT_WITH_NAMED_CALLS_IN_TREES = 8
"""Release 0.6.0. A cancellation also reaches a call with a chosen id, if no other caller waits for it."""
FORMAT_WITH_FITTING = 8
"""Release 0.6.0. An upgrade matches all Enum members by name, fills in defaults, and frees an idle loop's permit."""
FORMAT_WITH_READINGS = 8
"""Release 0.6.0. A command's inputs include its readings of ``perf_counter``, ``getpid`` and the environment."""
FORMAT_WITH_EXECUTOR_CALLS = 8
"""Release 0.6.0. A clock or a generator that is passed to ``asyncio.to_thread`` is the log's, and not the replica's."""

KEY_SUFFIX = b"\1"
"""Ends each new key. Release 0.4.0 ignores the number, and would replay a key of 32 bytes under the rules of 0.3.0."""
_FORMATS_BY_KEY_BYTES = {0: FIRST_STORED_FORMAT, 16: FORMAT_WITH_OUTCOMES, 32: FORMAT_WITH_CALLS}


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
    return _FORMATS_BY_KEY_BYTES.get(len(key), FORMAT_WITH_STEPS)


def snapshot_format(number: int, early_pickles: tuple[str, ...] | None) -> int:
    """Return the format of a snapshot, given these two fields. All those before 0.4.0 count as `FORMAT_WITH_CALLS`."""
    if number != UNNUMBERED:
        return check_format(number)
    return FORMAT_WITH_CALLS if early_pickles is None else FORMAT_WITH_STEPS
