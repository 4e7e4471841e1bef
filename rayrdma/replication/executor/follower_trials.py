"""The trials that a follower makes while it replays, because they would keep the leader's callers waiting (rule E5).

The follower forks before it replays the command. The child pickles the state, replays the command, and repeats it on
the copy. Children run one at a time, so that a burst of first calls needs the memory for only one copy.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from rayrdma.replication.consensus.entries import Finding
from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.executor.commands import MethodInfo
from rayrdma.replication.executor.trial import TRIAL_DIFFERS

PASSED, DIFFERS = b"passed", b"differs"

Verdict: TypeAlias = Callable[[], bool]
"""Returns, after a command has run, whether a copy of the state from before it reproduces that command."""
PausedFork: TypeAlias = Callable[[Callable[[], bytes]], BackgroundCall | None]
"""Gives a function a private copy of this process, on which it starts at the first poll. Returns None if it cannot."""


class _Running(NamedTuple):
    call: BackgroundCall
    info: MethodInfo
    actor: str


class FollowerTrials:
    """One replica's trials in the background, and the findings of its trials that the log does not have yet.

    Attributes:
        findings: those findings, each with the id of the actor whose state the leader has to log.
    """

    def __init__(self, fork: PausedFork) -> None:
        self._fork = fork
        self._running: deque[_Running] = deque()
        self.findings: dict[Finding, str] = {}

    @property
    def is_pending(self) -> bool:
        """Whether a trial is still running, or a finding has yet to be logged."""
        return bool(self._running or self.findings)

    def replay(
        self, info: MethodInfo, actor: str, copy_state: Callable[[], Verdict], run: Callable[[], bytes]
    ) -> bytes:
        """Replay a command with ``run``, and give it a trial. Return its result."""

        def try_in_child() -> bytes:
            verdict = _guarded(copy_state)
            run()
            return PASSED if verdict() else DIFFERS

        call = None if info.has_lost_trial else self._fork(try_in_child)
        if call is not None:
            self._running.append(_Running(call, info, actor))
            return run()
        info.has_lost_trial = False
        verdict = _guarded(copy_state)
        result = run()
        if not verdict():
            self._record(info, actor)
        return result

    def poll(self) -> None:
        """Collect the trials that have ended, and let the next one start."""
        while self._running and self._running[0].call.poll() is not None:
            call, info, actor = self._running.popleft()
            result = call.result()
            if result == DIFFERS:
                self._record(info, actor)
            elif result != PASSED:
                info.has_lost_trial = True

    def _record(self, info: MethodInfo, actor: str) -> None:
        self.findings |= {Finding(name, TRIAL_DIFFERS): actor for name in info.names}

    def forget(self, prefix: str) -> None:
        """Drop what concerns the methods whose names have this prefix, because their class was upgraded."""
        self._running = deque(each for each in self._running if not each.info.names[0].startswith(prefix))
        self.findings = {each: actor for each, actor in self.findings.items() if not each.method.startswith(prefix)}


def _guarded(copy_state: Callable[[], Verdict]) -> Verdict:
    """Copy the state. One that cannot be pickled or loaded passes, because the leader's next audit reports that."""
    try:
        verdict = copy_state()
    except Exception:
        return lambda: True

    def guarded() -> bool:
        try:
            return verdict()
        except Exception:
            return True

    return guarded
