"""Decides which calls of a costly state get a trial, and gives it to them while they are replayed (rule E5).

With ``replicas=1`` or ``verify=True``, the leader makes those trials itself, and the caller waits. A call is not tried
if its copy would need a tail of over 256 commands.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from rayrdma.framework.core.consensus.entries import MemorySet, Sample
from rayrdma.framework.core.consensus.interface import TRANSACTION, Call
from rayrdma.framework.core.executor.commands import COSTLY_CHECK_BYTES, Actors, MethodInfo
from rayrdma.framework.core.executor.follower import Follower
from rayrdma.framework.core.executor.follower_trials import Verdict
from rayrdma.framework.core.serde.sets import has_own_set
from rayrdma.framework.core.state_machine.outcomes import StateDigester
from rayrdma.framework.core.state_machine.verifier import MethodNames

REPEATED_TRIAL_BYTES = 8 << 20
"""How much large state a method's trials cover after its first, which may not have used the set."""


class TryingFollower(Follower):
    """A `Follower` that makes the trials for which the leader's callers should not wait."""

    def __init__(
        self, machine: Any, max_sessions: int, memories: MemorySet, cache_bytes: int, eviction_slots: int
    ) -> None:
        super().__init__(machine, max_sessions, memories, cache_bytes, eviction_slots)
        self._replayed_methods: set[MethodNames] = set()  # unlike their counts, these outlast a snapshot
        self._last_with_set: str | None = None  # the actor in which the latest search has found a set

    @abstractmethod
    def is_below(self, actors: Actors, max_bytes: int) -> bool:
        """Return whether the states of some actors together are smaller than ``max_bytes``.

        The result may come from an estimate, or from an earlier measurement.
        """

    @abstractmethod
    def is_cheap(self, actor: str) -> bool:
        """Return whether callers may wait while an actor's state is checked, tried or digested."""

    @abstractmethod
    def measured_size(self, actor: str) -> int:
        """Return an actor's size in bytes when it was last measured, as a check, a snapshot or an audit does."""

    @abstractmethod
    def copy_for_trial(self, info: MethodInfo, actor: str, command: Call) -> Callable[[StateDigester], bool]:
        """Pickle an actor before a command. Return the function that tries it afterwards, as `Savepoint` does."""

    def _replay_sample(self, call: tuple[MethodInfo, Actors], sample: Sample | None, command: Call) -> bytes:
        info, actors = call
        trials = self.trials
        run = partial(self.machine.call, *command)
        is_tried = trials is not None and self._needs_trial(info, actors, sample, command)
        if trials is not None and (is_tried or info.is_on_trial):
            trials.record_call(info, actors[0], self._slot)

        def copy_state() -> Verdict:
            expected = cache(partial(self.digest_or_zero, actors, False))
            return partial(self.copy_for_trial(info, actors[0], command), expected)

        result = trials.replay(info, copy_state, run) if trials is not None and is_tried else run()
        if sample is not None and sample.size:
            self.adopt_size(self.size_mark(), sample.size)
        return result

    def _needs_trial(self, info: MethodInfo, actors: Actors, sample: Sample | None, command: Call) -> bool:
        if not info.is_user_code or info.is_read or info.method == TRANSACTION or self.is_deferred(actors[0]):
            return False
        is_new = info.names not in self._replayed_methods
        self._replayed_methods.add(info.names)
        # This replica may have started from a snapshot, after a call that was left to followers while there were none.
        is_due = (is_new and not self.is_cheap(actors[0])) if sample is None else sample.needs_trial
        return info.has_lost_trial or (is_due and self._takes_trial(info, actors, command))

    def _takes_trial(self, info: MethodInfo, actors: Actors, command: Call) -> bool:
        """Return whether a call that is due deserves a trial, although its state is not cheap. If so, count it.

        Followers share the leader's order of sets, so only a trial shows what a restore would do with them.
        """
        size = self.measured_size(actors[0])
        if info.large_trials * max(size, COSTLY_CHECK_BYTES) >= REPEATED_TRIAL_BYTES:
            return False
        with self.inspecting(actors[0]):
            has_set = self._holds_set(actors[0])
        info.large_trials += has_set and max(size, info.bytes_per_call + len(command[1])) >= COSTLY_CHECK_BYTES
        return has_set

    def _holds_set(self, actor: str) -> bool:
        # A search touches every object, so each waiting child would keep a copy of them. A needless trial costs less.
        if actor != self._last_with_set or self.trials is None or not self.trials.is_pending:
            instance = self.instance_of(actor)  # a pool loads a member only for its first call
            self._last_with_set = actor if instance is None or has_own_set(instance) else None
        return actor == self._last_with_set
