"""A barrier between processes: all go on when all are there."""

from __future__ import annotations

import time
import uuid
from collections import deque
from collections.abc import Callable
from pathlib import Path
from threading import BrokenBarrierError
from typing import Unpack

import ray

from rayrdma.actors.objects.api.decorator import read
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.primitives.base import Options, ReadyMade, end_of, until_true
from rayrdma.actors.objects.primitives.claims import Claim
from rayrdma.actors.objects.primitives.lease_renewer import Renewal, Renewals
from rayrdma.model.errors import whole
from rayrdma.replication.state_machine.context import expect_no_step, lease_seconds_left, now

PRESENCE = 3.0
"""Seconds after its last sign of life for which somebody counts who waits at a barrier."""
NO_PLACE = -1
"""Of who has come to a barrier at which all others are, and has to wait for the next round."""


class Gate:
    """The state of `Barrier`. It opens for one round of parties after the other."""

    def __init__(self, parties: int) -> None:
        self.parties = parties
        self.round = 0
        self.waiting: dict[int, tuple[str, float]] = {}  # by their places: who, and until when that is sure
        self.acts = ""  # who has come last, and carries out the action before it opens
        self.unheard: dict[str, tuple[int, int]] = {}  # for whom it has opened, if they may not know: round and place
        self.broken = False
        self.failed: deque[int] = deque(maxlen=1_000)  # the last rounds that did not open

    def arrive(self, party: str, acts: bool = False) -> tuple[int, int]:
        """Wait: the round, and a place that nobody else has in it.

        Args:
            acts: whether this party has an action for the moment in which all are there.
        """
        if self.broken:
            raise BrokenBarrierError
        if party in self.unheard:  # it was killed, and runs again
            return self.unheard[party]
        self._expire()
        round, places = self.round, {who: place for place, (who, _) in self.waiting.items()}
        free = set(range(self.parties)) - set(self.waiting)
        if party not in places and not free:  # all wait for the action
            return round + 1, NO_PLACE
        place = places[party] if party in places else min(free)
        self.waiting[place] = party, now() + PRESENCE
        if len(self.waiting) == self.parties and not self.acts:
            if acts:
                self.acts = party
            else:
                self.open(round)
        return round, place

    def stay(self, party: str, round: int, place: int, acts: bool = False) -> int:
        """Go on waiting for a round: the place, another one if this party was taken for dead meanwhile."""
        if self.round != round:
            self.unheard.pop(party, None)
            return place
        return self.arrive(party, acts)[1]

    def hear(self, party: str, round: int, place: int, acts: bool = False) -> tuple[bool, int]:
        """Whether it has opened for a round, as this party knows from then on; else that stays. And its place."""
        return self.is_open(round), self.stay(party, round, place, acts)

    @read
    def is_to_act(self, party: str) -> bool:
        """Whether all are there, and wait for this one's action."""
        return self.acts == party

    def open(self, round: int) -> None:
        """Let all go on who wait."""
        if self.round == round:
            self.unheard = {who: (round, place) for place, (who, _) in self.waiting.items()}
            self.round, self.waiting, self.acts = round + 1, {}, ""

    def leave(self, party: str) -> None:
        """Stop counting a party whose wait was interrupted."""
        self._retain(lambda who, _: who != party)

    def _expire(self) -> None:
        self._retain(lambda _, until: lease_seconds_left(until, PRESENCE) > 0)

    def _retain(self, stays: Callable[[str, float], bool]) -> None:
        self.waiting = {place: there for place, there in self.waiting.items() if stays(*there)}
        if self.acts not in {who for who, _ in self.waiting.values()}:
            self.acts = ""

    @read
    def is_open(self, round: int) -> bool:
        """Whether it has opened for this round."""
        if round in self.failed:
            raise BrokenBarrierError
        return self.round > round

    def give_up(self, round: int) -> bool:
        """Whether it has opened after all; else nobody waits any more."""
        if self.round > round:
            return round not in self.failed
        self.set(broken=True)
        return False

    def set(self, broken: bool) -> None:
        """Have all who wait fail; and all who come, if it is broken."""
        if self.waiting:
            self.failed.append(self.round)
            self.round += 1
        self.broken, self.waiting, self.acts, self.unheard = broken, {}, "", {}

    def state(self) -> tuple[int, bool]:
        """How many wait, and whether it is broken."""
        self._expire()
        return len(self.waiting), self.broken


class Barrier(ReadyMade):
    """As `threading.Barrier`, for processes of a cluster. Who dies while it waits has not arrived.

    Args:
        action: is called by one of the parties when all are there, before any of them goes on.
        timeout: in seconds, for each `wait` that has none of its own.
    """

    _replicated = Gate

    def __init__(
        self,
        parties: int,
        name: str | None = None,
        action: Callable[[], object] | None = None,
        timeout: float | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        parties = whole(parties, "the number of parties of a Barrier", least=1)
        self._make(name, namespace, storage_path, options, parties)
        self.parties, self._action, self._timeout = parties, action, timeout

    def wait(self, timeout: float | None = None) -> int:
        """Wait until all parties do: a number from 0 to ``parties`` - 1, another one for each.

        A task whose process is killed meanwhile, and that Ray runs again, is the same party. A party whose wait is
        interrupted by an exception no longer counts.

        Raises:
            BrokenBarrierError: somebody waited for longer than its ``timeout``, in seconds; or there was an `abort` or
                a `reset`; or the action raised an error.
        """
        expect_no_step("wait for another object")
        task, end = _this_task(), end_of(self._timeout if timeout is None else timeout)
        party = task or uuid.uuid4().hex
        acts = () if self._action is None else (True,)
        claim = Claim(self._actor, lambda _: self._ask("leave", party), repeatable=True)
        place: int
        try:
            round, place = claim.call("arrive", party, *acts)
            opened, event = False, until_true("is_open", round, in_turn=False)
            while not opened:
                if self._action is not None and self._ask("is_to_act", party):
                    self._act(self._action, party, round, place)
                at = min(end, time.monotonic() + PRESENCE / 3)
                opened, place = claim.call("hear", party, round, place, *acts, event=event, until=at)
                if not opened and time.monotonic() >= end:
                    opened = self._ask("give_up", round)
                    if not opened:
                        raise BrokenBarrierError
            return place
        except BaseException:
            claim.roll_back()
            raise

    def _act(self, action: Callable[[], object], party: str, round: int, place: int) -> None:
        def stay(party: str, seconds: float) -> bool:
            try:
                return self._heartbeat(seconds, "stay", party, round, place, True) is not None
            except BrokenBarrierError:
                return False

        presence = Renewals()
        try:
            presence.begin(party, Renewal(self._actor._info.spec.origin, PRESENCE, stay))
            action()
        except BaseException:
            self.abort()
            raise
        finally:
            presence.end(party)
        self._ask("open", round)

    def abort(self) -> None:
        """Have all who wait, and all who come, raise BrokenBarrierError."""
        self._ask("set", True)

    def reset(self) -> None:
        """Make it as new. Who waits raises BrokenBarrierError."""
        self._ask("set", False)

    @property
    def n_waiting(self) -> int:
        """How many wait."""
        waiting: int = self._ask("state")[0]
        return waiting

    @property
    def broken(self) -> bool:
        """Whether somebody broke it."""
        broken: bool = self._ask("state")[1]
        return broken

    def _state(self) -> str:
        waiting, broken = self._glance("state")
        return "broken" if broken else f"waiters={waiting}/{self.parties}"


def _this_task() -> str | None:
    """Ray's number of the task that runs on this thread, the same when Ray runs it again; None: there is none."""
    if forks.ray_stayed or not ray.is_initialized():
        return None
    context = ray.get_runtime_context()
    return context.get_task_id() if context.worker.mode == ray.WORKER_MODE else None
