"""The failure of an assertion about the log, the sessions, an outbox or the journal.

These assertions take constant time, and no input can fail them. They are not ``assert`` statements, because ``-O``
removes those, and because an AssertionError is an ordinary result of a user's method.
"""

from __future__ import annotations


class InvariantBroken(BaseException):
    """A replica has found a bug in rayrdma. It restarts, and rebuilds its state from the log.

    This is not an `Exception`, so that no handler retries it or turns it into the result of a call.

    Args:
        violation: the name of the rule, a colon, and what has happened.
    """

    def __init__(self, violation: str) -> None:
        super().__init__(violation)
