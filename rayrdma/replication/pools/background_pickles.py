"""Pickles a pool's large members on a frozen copy of the process, so that no member's callers wait for that.

A member keeps its previous pickle and the calls since then until the new pickle is ready, so it can always be rolled
back. If the copy fails, the member is pickled in the foreground, where the watchdog can blame it for a hang or a crash.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import TypeAlias

from rayrdma.replication.consensus.interface import BackgroundCall
from rayrdma.replication.pools.members import Member, PickleMark

StartInBackground: TypeAlias = Callable[[Member, Callable[[], Sequence[bytes]]], BackgroundCall | None]
"""Starts a function that serializes a member on a frozen copy of the process. It returns None if it cannot."""
_DURATION = struct.Struct("q")  # precedes the pickle


class BackgroundPickles:
    """The members that are due for a pickle. They take turns, because each copy of the process costs memory.

    Args:
        pack: pickles a member in the foreground.
    Attributes:
        waiting: those members, by actor id. The first one's pickle is running.
    """

    def __init__(self, start: StartInBackground, pack: Callable[[Member], None]) -> None:
        self._start, self._pack = start, pack
        self.waiting: dict[str, Member] = {}
        self._running: tuple[PickleMark, BackgroundCall] | None = None

    def request(self, member: Member) -> None:
        """Have a member pickled, unless that is in progress."""
        self.waiting.setdefault(member.record.origin, member)
        self.advance()

    def cancel(self, origin: str) -> None:
        """Forget a member that has been unloaded, and stop its pickle if that is running."""
        if next(iter(self.waiting), None) == origin:
            self._running = None
        self.waiting.pop(origin, None)

    def advance(self) -> None:
        """Store a pickle that is ready, and start the next one. No method may be running."""
        while self.waiting:
            origin, member = next(iter(self.waiting.items()))
            is_wanted = member.group.loaded.get(origin) is member and member.calls_since_pickle
            if is_wanted and not self._finish(member):
                return
            self._running = None
            del self.waiting[origin]

    def _finish(self, member: Member) -> bool:
        """Start a member's pickle if necessary. Store it if it is ready, and return whether it was."""
        if self._running is None:
            if (call := self._start(member, lambda: _timed_pickle(member))) is None:
                self._pack(member)
                return True
            self._running = member.mark(), call
        mark, call = self._running
        if size := call.poll():
            (member.pickle_ns,) = _DURATION.unpack(call.read(0, _DURATION.size))
            member.store_earlier_state(call.read(_DURATION.size, size), mark)
        elif size is not None:
            self._pack(member)
        return size is not None


def _timed_pickle(member: Member) -> list[bytes]:
    state = member.pickled()
    return [_DURATION.pack(member.pickle_ns), state]
