"""The trials that a follower makes while it replays, because they would keep the leader's callers waiting (rule E5).

The follower forks before it replays the command. The child pickles the state, replays the command, and repeats it on
the copy. Children run one at a time, so that a burst of first calls needs the memory for only one copy.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable
from typing import NamedTuple, TypeAlias

from rayrdma.framework.core.consensus.entries import Finding
from rayrdma.framework.core.consensus.interface import BackgroundCall
from rayrdma.framework.core.executor.commands import MethodInfo
from rayrdma.framework.core.executor.trial import TRIAL_DIFFERS

PASSED, DIFFERS = b"passed", b"differs"

Verdict: TypeAlias = Callable[[], bool]
"""Returns, after a command has run, whether a copy of the state from before it reproduces that command."""
PausedFork: TypeAlias = Callable[[Callable[[], bytes]], BackgroundCall | None]
"""Gives a function a private copy of this process, on which it starts at the first poll. Returns None if it cannot."""


class FailedTrial(NamedTuple):
    """A request to log a finding, and the state of an actor whose calls up to a slot cannot be replayed."""

    finding: Finding
    actor: str
    slot: int


class FollowerTrials:
    """One replica's trials in the background, and the failed ones that the log does not account for yet."""

    def __init__(self, fork: PausedFork) -> None:
        self._fork = fork
        self._running: deque[tuple[BackgroundCall, MethodInfo]] = deque()
        self._failed: set[MethodInfo] = set()
        # For each method that is on trial, the actors that have run it meanwhile, with the slot of the latest such
        # call. The slot is 0 once the log has a later state of that actor.
        self._calls: dict[MethodInfo, dict[str, int]] = {}

    @property
    def is_pending(self) -> bool:
        """Whether a trial is still running, or a failed one has yet to be logged."""
        return bool(self._calls)

    def record_call(self, info: MethodInfo, actor: str, slot: int) -> None:
        """Record a call of a method that is on trial, or is about to be."""
        info.is_on_trial = True
        self._calls.setdefault(info, {})[actor] = slot

    def replay(self, info: MethodInfo, copy_state: Callable[[], Verdict], run: Callable[[], bytes]) -> bytes:
        """Replay a recorded call with ``run``, and give it a trial. Return its result."""

        def try_in_child() -> bytes:
            verdict = _guarded(copy_state)
            run()
            return PASSED if verdict() else DIFFERS

        call = None if info.has_lost_trial else self._fork(try_in_child)
        if call is not None:
            self._running.append((call, info))
            return run()
        info.has_lost_trial = False
        verdict = _guarded(copy_state)
        result = run()
        self._conclude(info, PASSED if verdict() else DIFFERS)
        return result

    def poll(self, logged_findings: Container[str]) -> list[FailedTrial]:
        """Collect the trials that have ended, and let the next one start. Return what the leader has to log."""
        while self._running and self._running[0][0].poll() is not None:
            call, info = self._running.popleft()
            self._conclude(info, call.result())
        failed = []
        for info in [info for info in self._calls if info in self._failed]:
            requests = [
                FailedTrial(Finding(name, TRIAL_DIFFERS), actor, slot)
                for name in info.names
                for actor, slot in self._calls[info].items()
                if slot or name not in logged_findings
            ]
            if not requests:
                self._end(info)
            failed += requests
        return failed

    def _conclude(self, info: MethodInfo, result: bytes) -> None:
        if result == DIFFERS:
            self._failed.add(info)
        elif result != PASSED:
            info.has_lost_trial = True
        if info not in self._failed and all(other is not info for _, other in self._running):
            self._end(info)

    def _end(self, info: MethodInfo) -> None:
        info.is_on_trial = info.has_lost_trial
        self._failed.discard(info)
        self._running = deque(each for each in self._running if each[1] is not info)
        del self._calls[info]

    def on_state_logged(self, actors: Iterable[str]) -> None:
        """Record that no restore will replay the calls that some actors have executed so far."""
        for calls in self._calls.values():
            calls.update((actor, 0) for actor in actors if actor in calls)

    def forget(self, is_obsolete: Callable[[str], bool]) -> None:
        """Drop the trials of the methods whose names satisfy a condition."""
        for info in [info for info in self._calls if is_obsolete(info.names[0])]:
            self._end(info)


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
