"""Locks, semaphores and elections. A holder renews its lease in the background, and loses the permit if it stops.

A holder may lose its permit without noticing. Each grant therefore has a *fencing token* that is higher than all
earlier ones. Writes made under the lock should carry the token, and their receiver should reject lower tokens.
"""

from __future__ import annotations

import os
import socket
import threading
import time
import uuid
from collections.abc import Iterator
from datetime import datetime
from functools import lru_cache
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple, Unpack

from rayrdma.actors.objects.api.decorator import read
from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.primitives.base import UNKNOWN_LEASE_S, Options, ReadyMade, end_of, expect_lease, until_true
from rayrdma.actors.objects.primitives.claims import Claim, Cleanup
from rayrdma.actors.objects.primitives.lease_renewer import Renewals
from rayrdma.model.errors import UsageError, whole
from rayrdma.replication.state_machine.context import expect_no_step, lease_seconds_left, now


class Grant(NamedTuple):
    """A permit that is held.

    Attributes:
        until: when its lease ends, by `now`, unless there is an outage.
        since: when the holder got it.
        says: the holder's description of itself.
        seconds: the duration of its lease.
        previous: the holder that it was taken over from, with that holder's grant.
    """

    token: int
    until: float
    since: float
    says: Any
    seconds: float = UNKNOWN_LEASE_S
    previous: tuple[str, Grant] | None = None


class Leases:
    """The state of `Lock`, `Semaphore` and `Election`.

    Tokens count up by one. The first grant in each log raises the counter to the log's time in microseconds, which the
    counter cannot overtake. So tokens keep rising when the state is an old backup, or has been created again.

    Attributes:
        last: the last token.
        birth: the id of the log that issued it.
        held: by holder.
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
            birth: the id of the log that executes this command.
            seen: the highest token that the caller has received under this name. It matters if the clock was set back.
        """
        self._expire()
        if holder in self.held:  # The call is repeated after a restore.
            self.renew(holder, seconds)
            return self.held[holder].token, 0.0
        if birth != self.birth:
            self.birth, self.last = birth, max(self.last, int(now() * 1e6))
        self.last = max(self.last, seen)
        return self.acquire(holder, seconds, says)

    def acquire(self, holder: str, seconds: float, says: Any) -> tuple[int, float]:
        """Grant a permit for ``seconds``. Return its token, or else 0 and the seconds until a lease may expire."""
        self._expire()
        if len(self.held) >= self.permits:
            return 0, min(lease_seconds_left(*lease) for lease in self._leases())
        self.last = (self.last or int(now() * 1e6)) + 1
        self.held[holder] = Grant(self.last, now() + seconds, now(), says, seconds)
        return self.last, 0.0

    @read
    def is_free(self) -> bool:
        """Return whether a permit is free. A read has no time, so expired leases count as held."""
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
        """Return when each holder got its permit, and its description."""
        self._expire()
        return [(grant.since, grant.says) for grant in self.held.values()]

    def _leases(self) -> Iterator[tuple[float, float]]:
        return ((grant.until, grant.seconds) for grant in self.held.values())

    def _expire(self) -> None:
        self.held = {name: held for name, held in self.held.items() if lease_seconds_left(held.until, held.seconds) > 0}


@lru_cache(maxsize=4096)
def _highest_token(name: str) -> list[int]:
    """Return the cell with the highest token that this process has received under a name."""
    return [0]


IS_FREE = until_true("is_free")


class Permit(NamedTuple):
    """One that this process holds.

    Attributes:
        holder: its name in `Leases`.
        thread: that has acquired it.
        renewals: that renew it.
    """

    holder: str
    thread: int
    renewals: Renewals


class Leased(ReadyMade):
    """What is held for ``lease`` seconds at a time.

    Attributes:
        lease: so long after its last sign of life a holder loses it.
    """

    _replicated = Leases

    def __init__(
        self,
        permits: int,
        name: str | None,
        lease: float,
        namespace: str | None,
        storage_path: str | Path | None,
        options: Options,
    ) -> None:
        expect_lease(lease)
        self._make(name, namespace, storage_path, options, permits)
        self.lease = lease
        self.forked()
        forks.tell(self)

    def forked(self) -> None:
        """Hold nothing: what the parent holds is the parent's."""
        self._held: list[Permit] = []
        self._changing = threading.RLock()  # A signal handler or a finalizer may release a permit meanwhile.

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name not in ("_held", "_changing")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self.forked()  # who gets a copy holds nothing
        forks.tell(self)

    def _ask(self, method: str, *args: Any) -> Any:
        _check_outside()
        return super()._ask(method, *args)

    def _take(self, says: Any, timeout: float | None) -> int:
        """Wait for a permit. Return its token, or 0 after the timeout."""
        _check_outside()
        permit, end, seen = self._new_permit(), end_of(timeout), _highest_token(self._actor._info.name)
        claim = Claim(
            self._actor, lambda _: self._ask("release", permit.holder), itemgetter(0), repeatable=True, with_birth=True
        )
        call = "acquire_fenced", permit.holder, self.lease, says, seen[0]
        token: int
        try:
            token, seconds = claim.call(*call)
            while not token and time.monotonic() < end:
                token, seconds = claim.call(*call, event=IS_FREE, until=min(end, time.monotonic() + seconds))
            if token:
                seen[0] = max(seen[0], token)
                self._keep(permit)
            return token
        except BaseException:
            self._forget(permit)
            claim.roll_back()
            raise

    def _new_permit(self) -> Permit:
        return Permit(uuid.uuid4().hex, threading.get_ident(), self._renewals())

    def _keep(self, permit: Permit) -> None:
        """Hold a permit until it is released or this process ends."""
        permit.renewals.begin(permit.holder, self._renewal(self.lease))
        self._held.append(permit)

    def _forget(self, *permits: Permit) -> None:
        for permit in permits:
            permit.renewals.end(permit.holder)
            with self._changing:
                if permit in self._held:
                    self._held.remove(permit)

    def _give_back(self, count: int = 1) -> None:
        mine: list[Permit] = []

        def release() -> list[bool]:
            self._forget(*mine)
            return [self._ask("release", permit.holder) for permit in mine]

        try:
            with self._changing:
                if len(self._held) < count:
                    raise RuntimeError(f"this process does not hold {'it' if count == 1 else f'{count} of them'}")
                # Prefer this thread's permits: they may have expired while another thread acquired its own.
                for permit in sorted(self._held, key=lambda permit: permit.thread == threading.get_ident())[::-1]:
                    mine.append(permit)
                    try:
                        self._held.remove(permit)
                    except ValueError:  # A signal handler has just released it.
                        mine.pop()
                    if len(mine) == count:
                        break
            held = release()
        except BaseException:
            if mine:
                Cleanup(self._actor, release).wait()
            raise
        if not all(held):
            raise RuntimeError(
                f"it was taken over by another process, or taken back {self.lease:g} s after this process last renewed "
                "its lease"
            )


class Semaphore(Leased):
    """As `threading.Semaphore`, for all processes of a cluster.

    Args:
        value: how many may hold it at a time.
    """

    def __init__(
        self,
        value: int = 1,
        name: str | None = None,
        lease: float = 10.0,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        value = whole(value, "the value of a Semaphore, which comes before its name,")
        if value < 1:
            raise UsageError(f"a Semaphore is for 1 holder or more, not {value}: only who holds it can release it")
        super().__init__(value, name, lease, namespace, storage_path, options)
        self.value = value

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> int:
        """Acquire a permit and return its fencing token, or 0 if none is free within ``timeout`` seconds.

        If the call is interrupted by an exception, no permit stays acquired.
        """
        if not blocking and timeout not in (None, -1):
            raise ValueError("can't specify a timeout for a non-blocking call")
        return self._take(_this_process(), timeout if blocking else 0)

    def take_over(self, token: int) -> None:
        """Hold what another process has acquired, and told this one the token of. That one does not hold it any more.

        Raises:
            RuntimeError: nobody holds it with that token any more.
        """
        _check_outside()
        permit = self._new_permit()
        claim = Claim(self._actor, lambda _: self._ask("hand_back", permit.holder), bool)
        try:
            if not claim.call("take_over", token, permit.holder, self.lease, _this_process()):
                raise RuntimeError(f"nobody holds it with the token {token} any more")
            self._keep(permit)
        except BaseException:
            self._forget(permit)
            claim.roll_back()
            raise

    def release(self, n: int = 1) -> None:
        """Give it back, as often as ``n`` says.

        Raises:
            RuntimeError: this process does not hold it so often, or not any more.
        """
        if n < 1:
            raise ValueError("n must be one or more")
        self._give_back(n)

    def __enter__(self) -> int:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _state(self) -> str:
        holders = self._glance("holders")
        return f"value={self.value - len(holders)}{_held_by(holders)}"


class Lock(Semaphore):
    """As `threading.Lock`, for all processes of a cluster: ``with lock as token: ...``."""

    def __init__(
        self,
        name: str | None = None,
        lease: float = 10.0,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        super().__init__(1, name, lease, namespace, storage_path, **options)

    def locked(self) -> bool:
        """Whether somebody holds it."""
        return bool(self._ask("holders"))

    def __repr__(self) -> str:
        state, _, held = self._shown().partition(", ")
        return f"<{state} rayrdma.Lock object at {self._actor._info.name!r}{held and ', '}{held}>"

    def _state(self) -> str:
        holders = self._glance("holders")
        return f"{'locked' if holders else 'unlocked'}{_held_by(holders)}"


class Election(Leased):
    """One of many leads, and everybody can know who."""

    def __init__(
        self,
        name: str | None = None,
        lease: float = 10.0,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        super().__init__(1, name, lease, namespace, storage_path, options)

    def campaign(self, says: Any, timeout: float | None = None) -> int:
        """Wait to be elected: the fencing token, or 0 if another one leads after ``timeout`` seconds.

        Args:
            says: what others are told by `leader`, as a name or an address.
        """
        return self._take(says, timeout)

    def leader(self) -> Any:
        """What the leader says of itself; None: there is none."""
        return _leader(self._ask("holders"))

    def resign(self) -> None:
        """Lead no more.

        Raises:
            RuntimeError: this process does not lead, or not any more.
        """
        self._give_back()

    def _state(self) -> str:
        return f"leader={_leader(self._glance('holders'))!r}"


def _check_outside() -> None:
    expect_no_step("use a lease, which belongs to a process")


def _leader(holders: list[tuple[float, Any]]) -> Any:
    return holders[0][1] if holders else None


def _this_process() -> str:
    return f"process {os.getpid()} on {socket.gethostname()}"


def _held_by(holders: list[tuple[float, Any]]) -> str:
    told = (f"{who} since {datetime.fromtimestamp(since):%Y-%m-%d %H:%M:%S}" for since, who in holders)
    return ", held by " + " and ".join(told) if holders else ""
