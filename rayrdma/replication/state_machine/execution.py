"""What a running call has done apart from changing the state, and whether it is running for the first time."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rayrdma.replication.blobs.blob import NewBlob
from rayrdma.replication.serde.digest import WorkMeter


class Execution:
    """The record of the call that a state machine is executing. All members of a pool share one.

    Attributes:
        is_replay: whether the call has already run once: on the leader, or before a restore, rollback or trial.
            A replay prints nothing and does not really sleep.
        is_first: whether the leader is executing a command whose outcome it will log.
        has_old_rules: whether the command that is being replayed is subject to `old_rollbacks`.
        effect: the first thing that the command did outside the process, as a verb phrase such as ``"opens a file"``;
            empty if there was none.
        blocks_effects: whether such an action raises an error instead, as it must while coroutines are restored.
        clock_ns: the latest time that the command's clock has reached, in nanoseconds of log time; 0 if the command has
            neither read the clock nor slept. The next command starts no earlier.
        logged_clock_ns: in a replay, how far the leader's execution of the command got; 0 if that is unknown.
        sources: the random generators of the running call. They are created on first use, and reset for each call.
        other_results: the packed results that the command has produced for others than its caller: those of suspended
            calls that it has finished, and of messages with ``then``.
        unreproduced: the actor id and method of each earlier call that a rollback has replayed with another result.
        digest_work: what the digests of the state machine's actors have cost so far.
        log_time_ns: returns the current log time. None if there is no log.
        new_blob: turns the large parts of results and snapshots into blobs.
    """

    __slots__ = (
        "blocks_effects",
        "clock_ns",
        "digest_work",
        "effect",
        "has_old_rules",
        "is_first",
        "is_replay",
        "log_time_ns",
        "logged_clock_ns",
        "new_blob",
        "other_results",
        "sources",
        "unreproduced",
    )

    def __init__(self) -> None:
        self.is_replay = False
        self.is_first = False
        self.has_old_rules = False
        self.digest_work = WorkMeter()
        self.effect = ""
        self.blocks_effects = False
        self.clock_ns = 0
        self.logged_clock_ns = 0
        self.sources: Any = None
        self.other_results: list[bytes] = []
        self.unreproduced: list[tuple[str, str]] = []
        self.log_time_ns: Callable[[], int] | None = None
        self.new_blob: NewBlob | None = None

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Replay an earlier call in the ``with`` block, without disturbing the record of the running one."""
        saved = self.is_replay, self.effect, self.clock_ns, self.sources, self.other_results
        self.is_replay = True
        self.clock_ns = 0
        self.sources = None
        self.other_results = []
        self.effect = ""  # after an effect a replay's clock follows real time, which would change the earlier call
        try:
            yield
        finally:
            self.is_replay, self.effect, self.clock_ns, self.sources, self.other_results = saved
