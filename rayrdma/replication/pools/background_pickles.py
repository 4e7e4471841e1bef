"""Pickles a pool's large members on a frozen copy of the process, so that no member's callers wait for that.

A member keeps its previous pickle and the calls since then until the new pickle is ready, so it can always be rolled
back. If the copy fails, the member is pickled in the foreground, where the watchdog can blame it for a hang or a crash.

A *checkpoint* is a pickle that a rollback waits for, because the calls before it may not be repeatable.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from rayrdma.model.regions import Piece
from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.pools.members import Member, PickleMark

StartInBackground: TypeAlias = Callable[[Member, Callable[[], Sequence[Piece]]], BackgroundCall | None]
"""Starts a function that serializes a member on a frozen copy of the process. It returns None if it cannot."""
MAX_FORKS = 4
"""How many pickles can run at once. A checkpoint cannot wait for its turn, so a further one uses the foreground."""
_DURATION = struct.Struct("q")  # precedes the pickle


class _Running(NamedTuple):
    mark: PickleMark
    call: BackgroundCall
    is_checkpoint: bool


class BackgroundPickles:
    """The members that are due for a pickle. They take turns, because each copy of the process costs memory.

    Args:
        pack: pickles a member in the foreground.
        wait: waits for a member's pickle, and returns its size.
    Attributes:
        waiting: those members, by actor id, including the ones whose pickle is running.
    """

    def __init__(
        self, start: StartInBackground, pack: Callable[[Member], None], wait: Callable[[Member, BackgroundCall], int]
    ) -> None:
        self._start, self._pack, self._wait = start, pack, wait
        self.waiting: dict[str, Member] = {}
        self._running: dict[str, _Running] = {}

    def request(self, member: Member) -> None:
        """Have a member pickled, unless that is in progress."""
        self.waiting.setdefault(member.record.origin, member)
        self.advance()

    def checkpoint(self, member: Member) -> None:
        """Start a member's checkpoint at once, in place of a pickle of an earlier state."""
        self._collect()
        running = self._running.get(origin := member.record.origin)
        if member.can_fork is False:
            self._pack(member)
        elif (
            running
            and running.mark.calls is member.calls_since_pickle
            and running.mark.length == len(running.mark.calls)
        ):
            self._running[origin] = running._replace(is_checkpoint=True)
        else:
            self._begin(member, is_checkpoint=True)
        # Some states cannot be pickled in a fork. Every replica would lose the checkpoint, even after a restart.
        if member.can_fork is None and (running := self._running.get(origin)):
            self._wait(member, running.call)
            self._collect()

    def finish_checkpoint(self, member: Member) -> None:
        """Wait for a member's checkpoint, if one is running, and store it. A call may be in progress.

        If it fails, the state before that call is lost. Reporting that makes another replica provide it.
        """
        running = self._running.get(member.record.origin)
        if not (running and running.is_checkpoint and running.mark.calls is member.calls_since_pickle):
            return
        if size := self._wait(member, running.call):
            self._store(member, running, size)
        else:
            member.execution.unreproduced.append((member.record.origin, ""))

    def cancel(self, origin: str) -> None:
        """Forget a member, and stop its pickle if that is running."""
        self._running.pop(origin, None)
        self.waiting.pop(origin, None)

    def advance(self) -> None:
        """Store the pickles that are ready, and start the next one. No method may be running."""
        self._collect()
        while self.waiting and not self._running:
            self._begin(next(iter(self.waiting.values())), is_checkpoint=False)

    def _begin(self, member: Member, is_checkpoint: bool) -> None:
        self.cancel(origin := member.record.origin)
        if not _is_wanted(member):
            return
        if len(self._running) < MAX_FORKS and (call := self._start(member, lambda: _timed_pickle(member))) is not None:
            self.waiting[origin], self._running[origin] = member, _Running(member.mark(), call, is_checkpoint)
        else:
            self._pack(member)

    def _collect(self) -> None:
        for origin, running in [*self._running.items()]:
            if not _is_wanted(member := self.waiting[origin]):
                self.cancel(origin)
            elif size := running.call.poll():
                self._store(member, running, size)
            elif size is not None:
                self.cancel(origin)
                member.can_fork = False
                self._pack(member)

    def _store(self, member: Member, running: _Running, size: int) -> None:
        self.cancel(member.record.origin)
        member.can_fork = True
        (member.pickle_ns,) = _DURATION.unpack(running.call.read(0, _DURATION.size))
        member.store_earlier_state(running.call.read(_DURATION.size, size), running.mark)


def _is_wanted(member: Member) -> bool:
    return member.group.loaded.get(member.record.origin) is member and bool(member.calls_since_pickle)


def _timed_pickle(member: Member) -> list[bytes]:
    state = member.pickled()
    return [_DURATION.pack(member.pickle_ns), state]
