"""`Leases`, the replicated state of a lock, semaphore or election: its grants and their fencing tokens."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from rayrdma.framework.api.decorator import read
from rayrdma.framework.core.state_machine.context import lease_seconds_left, now
from rayrdma.framework.primitives.base import (
    UNKNOWN_LEASE_S,
)


class Grant(NamedTuple):
    """The replicated record of a permit that is currently held.

    Attributes:
        token: the permit's fencing token.
        until: the log time (see `now`) at which the lease expires. An outage of the actor extends it.
        since: the log time at which the holder got the permit.
        says: the holder's description of itself, such as its process id or the value passed to `Election.campaign`.
        seconds: the duration of the lease.
        previous: after `take_over`, the previous holder and its grant, so that the transfer can be undone.
    """

    token: int
    until: float
    since: float
    says: Any
    seconds: float = UNKNOWN_LEASE_S
    previous: tuple[str, Grant] | None = None


class Leases:
    """The replicated state of a `Lock`, `Semaphore` or `Election`.

    Fencing tokens count up by one. The first grant in each new log (after a create, move or restore) raises the counter
    to the log time in microseconds. Grants are rarer than one per microsecond, so that value is above all earlier
    tokens. Tokens therefore keep rising even if the state comes from an old backup or was created again.

    Attributes:
        permits: the maximum number of simultaneous holders.
        last: the most recent token.
        birth: the instance id of the log that issued that token.
        held: the current grants, by holder id.
    """

    def __init__(self, permits: int) -> None:
        self.permits = permits
        self.last = 0
        self.held: dict[str, Grant] = {}
        self.birth = ""

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, birth=state.get("birth", ""))
        self.held = {holder: Grant(*grant) for holder, grant in self.held.items()}

    def acquire_fenced(self, birth: str, holder: str, seconds: float, says: Any, seen: int) -> tuple[int, float]:
        """Grant a permit as `acquire` does, with a token above all that earlier logs may have issued.

        A stored actor acknowledges this command only once it is stored, whatever its ``flush_seconds``.

        Args:
            birth: the instance id of the log that executes this command.
            seen: the highest token that the caller has received from a primitive of this name. The new token exceeds it
                even if the clock was set back.
        """
        self._expire()
        if holder in self.held:  # The caller repeated this call after a restore, and the first call had succeeded.
            self.renew(holder, seconds)
            return self.held[holder].token, 0.0
        if birth != self.birth:
            self.birth, self.last = birth, max(self.last, int(now() * 1e6))
        self.last = max(self.last, seen)
        return self.acquire(holder, seconds, says)

    def acquire(self, holder: str, seconds: float, says: Any) -> tuple[int, float]:
        """Grant a permit for ``seconds``, if one is free.

        Returns:
            ``(token, 0.0)`` on success. Otherwise ``(0, wait)``, where ``wait`` is the seconds until the first lease
            expires unless it is renewed.
        """
        self._expire()
        if len(self.held) >= self.permits:
            return 0, min(lease_seconds_left(*lease) for lease in self._leases())
        self.last = (self.last or int(now() * 1e6)) + 1
        self.held[holder] = Grant(self.last, now() + seconds, now(), says, seconds)
        return self.last, 0.0

    @read
    def is_free(self) -> bool:
        """Return whether a permit is free. Expired leases count as held, because a read cannot call `now`."""
        return len(self.held) < self.permits

    def renew(self, holder: str, seconds: float) -> bool:
        """Extend a lease to ``seconds`` from now, and return whether it was held."""
        self._expire()
        if holder not in self.held:
            return False
        self.held[holder] = self.held[holder]._replace(until=now() + seconds, seconds=seconds)
        return True

    def release(self, holder: str) -> bool:
        """Release a permit, and return whether it was held."""
        self._expire()
        return self.held.pop(holder, None) is not None

    def take_over(self, token: int, holder: str, seconds: float, says: Any = None) -> bool:
        """Transfer the permit with this token to another holder, and return whether it was held."""
        self._expire()
        for before, grant in self.held.items():
            if grant.token == token:
                del self.held[before]
                previous = before, grant._replace(previous=None)
                self.held[holder] = Grant(token, now() + seconds, now(), says, seconds, previous)
                return True
        return False

    def hand_back(self, holder: str) -> None:
        """Undo `take_over`. The previous holder gets a new lease, because it could not renew meanwhile."""
        self._expire()
        if (grant := self.held.pop(holder, None)) is not None and grant.previous is not None:
            before, grant = grant.previous
            self.held[before] = grant._replace(until=now() + grant.seconds)

    def holders(self) -> list[tuple[float, Any]]:
        """Return, for each current holder, the time at which it got its permit and its description of itself."""
        self._expire()
        return [(grant.since, grant.says) for grant in self.held.values()]

    def _leases(self) -> Iterator[tuple[float, float]]:
        return ((grant.until, grant.seconds) for grant in self.held.values())

    def _expire(self) -> None:
        self.held = {name: held for name, held in self.held.items() if lease_seconds_left(held.until, held.seconds) > 0}
