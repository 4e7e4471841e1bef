"""The trials that run in a fork, because their actor has too many objects to be compared while its callers wait.

The call is acknowledged meanwhile, as it is before a follower has checked it. If its trial differs, the leader logs the
state together with a finding, as it does for a follower that has diverged. If the fork fails, the leader logs the state
too, so that nothing depends on an untried call, and the method's next call gets a trial in the foreground.

A fork cannot use the process's open files. A method that needs one therefore differs, and is rightly not replayed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from rayrdma.model.regions import Piece
from rayrdma.replication.consensus.entries import STATE, Audit, Finding
from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.executor.commands import MethodInfo
from rayrdma.replication.executor.trial import TRIAL_DIFFERS

MAX_RUNNING_TRIALS = 8
"""The limit on a leader's forks for trials. A further trial runs in the foreground."""
_EQUAL, _DIFFERENT = b"=", b"!"


class _Trial(NamedTuple):
    actor: str
    info: MethodInfo
    call: BackgroundCall


class BackgroundTrials:
    """One leader's running trials.

    Args:
        fork: starts a function on a frozen copy of this process, or returns None.
    Attributes:
        running: the trials whose results have not been collected.
    """

    def __init__(self, fork: Callable[[Callable[[], Sequence[Piece]]], BackgroundCall | None]) -> None:
        self._fork = fork
        self.running: list[_Trial] = []

    def start(self, actor: str, info: MethodInfo, reproduces: Callable[[], bool]) -> bool:
        """Start the trial of the command that has just run. Return False if it must run in the foreground instead."""
        if info.needs_foreground_trial or len(self.running) >= MAX_RUNNING_TRIALS:
            return False
        if (call := self._fork(lambda: [_EQUAL if reproduces() else _DIFFERENT])) is not None:
            self.running.append(_Trial(actor, info, call))
        return call is not None

    def cancel(self, actor: str | None = None) -> None:
        """Drop the trials of one actor or of all, because their class may have changed. Later calls get new ones."""
        for trial in self.running:
            if actor in (None, trial.actor):
                trial.info.check_again()
        self.running = [trial for trial in self.running if actor not in (None, trial.actor)]

    def collect(self) -> list[Audit]:
        """Return a repair for each trial that has differed or failed."""
        audits, running = [], []
        for trial in self.running:
            if (size := trial.call.poll()) is None:
                running.append(trial)
            elif (verdict := trial.call.read(0, size)) != _EQUAL:
                # The finding is lost if this leader has been deposed, or if the actor has left its pool.
                trial.info.check_again()
                trial.info.needs_foreground_trial = True
                names = trial.info.names if verdict == _DIFFERENT else ()
                audits.append(Audit(trial.actor, STATE, tuple(Finding(name, TRIAL_DIFFERS) for name in names)))
        self.running = running
        return audits
