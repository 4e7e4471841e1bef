"""Locks and their like: whoever holds one says again and again that it lives, and is taken back from who does not.

So somebody may lose it without knowing. Whoever gets it gets a *fencing token*, a number that only grows: what is
written elsewhere under the lock should carry it, and be refused where a higher one was seen.
"""

from __future__ import annotations

import os
import socket
import threading
import time
import uuid
from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple, Unpack

from rayrdma.actors.objects.forks import forks
from rayrdma.actors.objects.ready_made import Options, ReadyMade, end_of, expect_lease, until_true
from rayrdma.actors.objects.renewals import Renewals
from rayrdma.actors.objects.replicated import read
from rayrdma.model.errors import UsageError, whole
from rayrdma.replication.machine import expect_no_step, now


class Leases:
    """The state: who holds a permit, with which token, until when, since when, and what it says of itself."""

    def __init__(self, permits: int) -> None:
        self.permits = permits
        self.last = int(now() * 1e6)  # whoever had this name before gave fewer tokens than microseconds have passed
        self.held: dict[str, tuple[int, float, float, Any]] = {}

    def acquire(self, holder: str, seconds: float, says: Any) -> tuple[int, float]:
        """A permit for so long: its token, or 0 if there is none; and seconds after which there may be one."""
        self._expire()
        if len(self.held) >= self.permits:
            return 0, min(until for _, until, *_ in self.held.values()) - now()
        self.last += 1
        self.held[holder] = self.last, now() + seconds, now(), says
        return self.last, 0.0

    @read
    def is_free(self) -> bool:
        """Whether a permit was given back. Of those whose time is over a read can not know."""
        return len(self.held) < self.permits

    def renew(self, holder: str, seconds: float) -> bool:
        """Hold it for so long from now on: whether that was held."""
        self._expire()
        if holder not in self.held:
            return False
        token, _, *rest = self.held[holder]
        self.held[holder] = token, now() + seconds, *rest
        return True

    def release(self, holder: str) -> bool:
        """Give it back: whether that was held."""
        self._expire()
        return self.held.pop(holder, None) is not None

    def take_over(self, token: int, holder: str, seconds: float, says: Any = None) -> bool:
        """Let another holder have the permit of this token: whether that was held."""
        self._expire()
        for before, (given, *_) in self.held.items():
            if given == token:
                del self.held[before]
                self.held[holder] = token, now() + seconds, now(), says
                return True
        return False

    def holders(self) -> list[tuple[float, Any]]:
        """Since when somebody holds one, and what he says of himself."""
        self._expire()
        return [(since, says) for _, _, since, says in self.held.values()]

    def _held_until(self) -> float:
        return max((until for _, until, *_ in self.held.values()), default=0.0)

    def _expire(self) -> None:
        self.held = {holder: held for holder, held in self.held.items() if held[1] > now()}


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
        self._changing = threading.Lock()

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name not in ("_held", "_changing")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self.forked()  # who gets a copy holds nothing
        forks.tell(self)

    def _ask(self, method: str, *args: Any) -> Any:
        expect_no_step("use a lease, which belongs to a process")
        return super()._ask(method, *args)

    def _take(self, says: Any, timeout: float | None) -> int:
        holder, end = uuid.uuid4().hex, end_of(timeout)
        token, seconds = self._ask("acquire", holder, self.lease, says)
        while not token and time.monotonic() < end:
            at = min(end, time.monotonic() + seconds)
            token, seconds = self._call_when(IS_FREE, at, "acquire", holder, self.lease, says)
        if token:
            self._keep(holder)
        return int(token)

    def _keep(self, holder: str) -> None:
        """Hold it until it is given back, or this process ends."""
        self._held.append(Permit(holder, threading.get_ident(), self._hold(holder, self.lease)))

    def _give_back(self, count: int = 1) -> None:
        with self._changing:
            if len(self._held) < count:
                raise RuntimeError(f"this process does not hold {'it' if count == 1 else f'{count} of them'}")
            # Those of this thread, which may have lost them while another one has got its own.
            mine = sorted(self._held, key=lambda permit: permit.thread == threading.get_ident())[-count:]
            self._held = [permit for permit in self._held if permit not in mine]
        for permit in mine:
            permit.renewals.end(permit.holder)
        if [permit for permit in mine if not self._ask("release", permit.holder)]:
            raise RuntimeError(
                f"it was taken over by another process, or taken back {self.lease:g} s after the last sign of life of "
                "this one"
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
        """Wait up to ``timeout`` seconds, or for ever: the fencing token, or 0 if others hold it."""
        if not blocking and timeout not in (None, -1):
            raise ValueError("can't specify a timeout for a non-blocking call")
        return self._take(_this_process(), timeout if blocking else 0)

    def take_over(self, token: int) -> None:
        """Hold what another process has acquired, and told this one the token of. That one does not hold it any more.

        Raises:
            RuntimeError: nobody holds it with that token any more.
        """
        holder = uuid.uuid4().hex
        if not self._ask("take_over", token, holder, self.lease, _this_process()):
            raise RuntimeError(f"nobody holds it with the token {token} any more")
        self._keep(holder)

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


def _leader(holders: list[tuple[float, Any]]) -> Any:
    return holders[0][1] if holders else None


def _this_process() -> str:
    return f"process {os.getpid()} on {socket.gethostname()}"


def _held_by(holders: list[tuple[float, Any]]) -> str:
    told = (f"{who} since {datetime.fromtimestamp(since):%Y-%m-%d %H:%M:%S}" for since, who in holders)
    return ", held by " + " and ".join(told) if holders else ""
