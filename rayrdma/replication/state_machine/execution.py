"""What a running call has done apart from changing the state, and whether it is running for the first time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class Execution:
    """The record of the call that a state machine is executing. All members of a pool share one.

    Attributes:
        is_replay: whether the call has already run once: on the leader, or before a restore, rollback or trial.
            A replay prints nothing and does not really sleep.
        is_first: whether the leader is executing a command whose outcome it will log.
        effect: the first thing that the command did outside the process, as a verb phrase such as ``"opens a file"``;
            empty if there was none.
        has_read_effect: whether a read may have done such a thing since this flag was last cleared.
        read_key: the secret from which the running read's random numbers derive; empty if they are really random.
        blocks_effects: whether such an action raises an error instead, as it must while coroutines are restored.
        clock_ns: the latest time that the command's clock has reached, in nanoseconds of log time; 0 if the command has
            neither read the clock nor slept. The next command starts no earlier.
        logged_clock_ns: in a replay, how far the leader's execution of the command got; 0 if that is unknown.
        sources: the random generators of the running call. They are created on first use, and reset for each call.
        unreproduced: the actor id and method of each earlier call that a rollback has replayed with another result.
            The method is empty if the rollback has lost its checkpoint.
        log_time_ns: returns the current log time. None if there is no log.
    """

    __slots__ = (
        "blocks_effects",
        "clock_ns",
        "effect",
        "has_read_effect",
        "is_first",
        "is_replay",
        "log_time_ns",
        "logged_clock_ns",
        "read_key",
        "sources",
        "unreproduced",
    )

    def __init__(self) -> None:
        self.is_replay, self.is_first, self.effect, self.clock_ns = False, False, "", 0
        self.logged_clock_ns, self.blocks_effects, self.has_read_effect = 0, False, False
        self.read_key = b""
        self.sources: Any = None
        self.unreproduced: list[tuple[str, str]] = []
        self.log_time_ns: Callable[[], int] | None = None

    @contextmanager
    def repeatable_read(self, key: bytes, times_ns: list[int]) -> Iterator[None]:
        """Give the read in the ``with`` block this `read_key`, and these clock readings. Append any further ones."""
        log_time_ns, known = self.log_time_ns, iter(times_ns.copy())
        assert log_time_ns is not None

        def read_clock() -> int:
            if (time_ns := next(known, None)) is None:
                times_ns.append(time_ns := log_time_ns())
            return time_ns

        self.read_key, self.log_time_ns = key, read_clock
        try:
            yield
        finally:
            self.read_key, self.log_time_ns = b"", log_time_ns

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Replay an earlier call in the ``with`` block, without disturbing the record of the running one."""
        saved = self.is_replay, self.effect, self.clock_ns, self.sources
        self.is_replay, self.clock_ns, self.sources = True, 0, None
        self.effect = ""  # after an effect a replay's clock follows real time, which would change the earlier call
        try:
            yield
        finally:
            self.is_replay, self.effect, self.clock_ns, self.sources = saved
