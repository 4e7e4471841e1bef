"""Locks, semaphores and elections.

Each holder has a *permit* under a lease, which its process renews in the background. The permit is lost if the renewals
stop.

A holder may lose its permit without noticing. Each grant therefore has a *fencing token* that is higher than all
earlier ones. Writes made under the lock should carry the token, and their receiver should reject lower tokens.
"""

from __future__ import annotations

import os
import socket
import threading
import time
import uuid
from datetime import datetime
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple, Unpack

from rayrdma.actors.objects.common.fork_hooks import forks
from rayrdma.actors.objects.primitives.base import (
    Options,
    Primitive,
    check_lease_duration,
    deadline_after,
    until_true,
)
from rayrdma.actors.objects.primitives.claims import Claim, Cleanup
from rayrdma.actors.objects.primitives.lease_renewer import LeaseRenewer
from rayrdma.actors.objects.primitives.lock_state import Leases
from rayrdma.model.errors import UsageError, require_integer
from rayrdma.process_state import per_process_cache
from rayrdma.replication.state_machine.context import forbid_in_method


@per_process_cache(maxsize=4096)
def _highest_token(name: str) -> list[int]:
    """Return a mutable one-element list with the highest token that this process has received for an actor name."""
    return [0]


IS_FREE = until_true("is_free")


class Permit(NamedTuple):
    """A permit that this process holds.

    Attributes:
        holder: the permit's unique holder id, which is its key in `Leases.held`.
        thread: the id of the thread that acquired it.
        renewals: the background renewer that keeps its lease alive.
    """

    holder: str
    thread: int
    renewals: LeaseRenewer


class LeasedPrimitive(Primitive):
    """The base of `Semaphore`, `Lock` and `Election`, which hold permits under leases that this process renews.

    Attributes:
        lease: the seconds after its last renewal at which a holder loses its permit.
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
        check_lease_duration(lease)
        self._get_or_create(name, namespace, storage_path, options, permits)
        self.lease = lease
        self.forked()
        forks.register(self)

    def forked(self) -> None:
        """Forget all permits. Called in a forked child, because permits stay with the process that acquired them."""
        self._held: list[Permit] = []
        # Reentrant, because a signal handler or a finalizer may release a permit while this thread holds the lock.
        self._changing = threading.RLock()

    def __getstate__(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self).items() if name not in ("_held", "_changing")}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self.forked()  # an unpickled copy holds none of the original's permits
        forks.register(self)

    def _call(self, method: str, *args: Any) -> Any:
        _forbid_lease_in_method()
        return super()._call(method, *args)

    def _acquire_permit(self, says: Any, timeout: float | None) -> int:
        """Wait for a permit, and return its token, or 0 after the timeout.

        Args:
            says: a description of this holder, which other processes can read.
        """
        _forbid_lease_in_method()
        permit, deadline, seen = self._new_permit(), deadline_after(timeout), _highest_token(self._actor._info.name)
        claim = Claim(
            self._actor, lambda _: self._call("release", permit.holder), itemgetter(0), repeatable=True, with_birth=True
        )
        call = "acquire_fenced", permit.holder, self.lease, says, seen[0]
        token: int
        try:
            token, seconds = claim.call(*call)
            while not token and time.monotonic() < deadline:
                token, seconds = claim.call(*call, event=IS_FREE, until=min(deadline, time.monotonic() + seconds))
            if token:
                seen[0] = max(seen[0], token)
                self._hold_permit(permit)
            return token
        except BaseException:
            self._forget(permit)
            claim.roll_back()
            raise

    def _new_permit(self) -> Permit:
        return Permit(uuid.uuid4().hex, threading.get_ident(), self._lease_renewer())

    def _hold_permit(self, permit: Permit) -> None:
        """Record a permit as held, and renew its lease until it is released or this process ends."""
        permit.renewals.begin(permit.holder, self._renewal(self.lease))
        self._held.append(permit)

    def _forget(self, *permits: Permit) -> None:
        for permit in permits:
            permit.renewals.end(permit.holder)
            with self._changing:
                if permit in self._held:
                    self._held.remove(permit)

    def _release_permits(self, count: int = 1) -> None:
        releasing: list[Permit] = []

        def release() -> list[bool]:
            self._forget(*releasing)
            return [self._call("release", permit.holder) for permit in releasing]

        try:
            with self._changing:
                if len(self._held) < count:
                    permits = "this" if count == 1 else f"{count} permits of this"
                    raise RuntimeError(f"this process does not hold {permits} {type(self).__name__}")
                # Release this thread's own permits first. If they have expired and another thread has acquired one
                # since, that thread's valid permit must not be released in their place.
                for permit in sorted(self._held, key=lambda permit: permit.thread == threading.get_ident())[::-1]:
                    releasing.append(permit)
                    try:
                        self._held.remove(permit)
                    except ValueError:  # A signal handler has just released it.
                        releasing.pop()
                    if len(releasing) == count:
                        break
            held = release()
        except BaseException:
            if releasing:
                Cleanup(self._actor, release).wait()
            raise
        if not all(held):
            raise RuntimeError(
                f"this process no longer holds this {type(self).__name__}: another process took it over, or its lease "
                f"expired after {self.lease:g} s without a renewal"
            )


class Semaphore(LeasedPrimitive):
    """A semaphore for the processes of a cluster, with an interface like that of `threading.Semaphore`.

    A permit is held under a lease, which a background thread renews. If the holder dies, the permit is freed when its
    lease expires. Only the holder of a permit can release it. ``with semaphore as token:`` acquires and
    releases one permit.

    Args:
        value: the number of permits, which is how many holders there can be at a time.
        name: the name under which other processes find the semaphore. It is created if the name is free. None creates a
            new, unnamed semaphore.
        lease: the seconds after which a holder that has died or is paused loses its permit.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named semaphore is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: ``value`` is not a positive integer; ``lease`` is not positive; or the name belongs to an actor of
            another class or to a semaphore with a different ``value``.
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
        value = require_integer(value, "the value of a Semaphore (its first argument)")
        if value < 1:
            raise UsageError(
                f"the value of a Semaphore must be at least 1, not {value}, because only a holder can release a permit"
            )
        super().__init__(value, name, lease, namespace, storage_path, options)
        self.value = value

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> int:
        """Acquire a permit. A `Lock` has exactly one.

        If the call is interrupted by an exception, no permit stays acquired.

        Args:
            blocking: if False, return at once instead of waiting for a free permit.
            timeout: the maximum seconds to wait. None or -1 waits indefinitely.
        Returns:
            A fencing token, which is a positive integer higher than all earlier ones, or 0 if no permit became free in
            time.
        Raises:
            ValueError: ``timeout`` is negative and not -1, or is given with ``blocking=False``.
            UsageError: called from a replicated method.
        """
        if not blocking and timeout not in (None, -1):
            raise ValueError("can't specify a timeout for a non-blocking call")
        return self._acquire_permit(_this_process(), timeout if blocking else 0)

    def take_over(self, token: int) -> None:
        """Transfer a permit from another process to this one, which must then release it.

        The previous holder loses the permit, and its `release` raises RuntimeError. The token stays the same.

        Args:
            token: the fencing token that `acquire` returned to the previous holder.
        Raises:
            RuntimeError: no permit with this token is held, because it was released or its lease expired.
        """
        _forbid_lease_in_method()
        permit = self._new_permit()
        claim = Claim(self._actor, lambda _: self._call("hand_back", permit.holder), bool)
        try:
            if not claim.call("take_over", token, permit.holder, self.lease, _this_process()):
                raise RuntimeError(f"cannot take over token {token}: it is not held. Call acquire() instead.")
            self._hold_permit(permit)
        except BaseException:
            self._forget(permit)
            claim.roll_back()
            raise

    def release(self, n: int = 1) -> None:
        """Release permits that this process holds.

        Args:
            n: the number of permits to release.
        Raises:
            RuntimeError: this process holds fewer than ``n`` permits, or has lost one because its lease expired or
                another process took it over.
            ValueError: ``n`` is less than 1.
        """
        if n < 1:
            raise ValueError("n must be one or more")
        self._release_permits(n)

    def __enter__(self) -> int:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _summary(self) -> str:
        holders = self._call_for_repr("holders")
        return f"value={self.value - len(holders)}{_held_by(holders)}"


class Lock(Semaphore):
    """A lock for the processes of a cluster, with an interface like that of `threading.Lock`. It is not reentrant.

    ``with lock as token:`` holds the lock and provides its fencing token, which is higher than all earlier ones. The
    lock is held under a lease, which a background thread renews. A paused holder can lose the lock without noticing, so
    send the token with each protected write, and have the receiver reject lower tokens than it has already seen.

    Args:
        name: the name under which other processes find the lock. It is created if the name is free. None creates a new,
            unnamed lock.
        lease: the seconds after which a holder that has died or is paused loses the lock.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named lock is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: ``lease`` is not positive, or the name belongs to an actor of another class.
    """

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
        """Return whether any process holds the lock."""
        return bool(self._call("holders"))

    def __repr__(self) -> str:
        try:
            holders = self._call_for_repr("holders")
            state, held = "locked" if holders else "unlocked", _held_by(holders)
        except Exception:  # repr must not fail, for example when a debugger shows a stopped lock
            state, held = "no response", ""
        return f"<{state} rayrdma.Lock object at {self._actor._info.name!r}{held}>"


class Election(LeasedPrimitive):
    """A leader election among your own processes: at most one leads at a time, and any process can ask which.

    Leadership is held under a lease, which a background thread renews.

    Args:
        name: the name under which other processes find the election. It is created if the name is free. None creates a
            new, unnamed election.
        lease: the seconds after which a leader that has died or is paused loses its leadership.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named election is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: ``lease`` is not positive, or the name belongs to an actor of another class.
    """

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
        """Wait until this process is elected leader.

        Args:
            says: the value that `leader` returns while this process leads, such as its name or address.
            timeout: the maximum seconds to wait. None or -1 waits indefinitely.
        Returns:
            A fencing token, which is a positive integer higher than all earlier ones, or 0 if another process still
            leads after ``timeout``.
        Raises:
            ValueError: ``timeout`` is negative and not -1.
            UsageError: called from a replicated method.
        """
        return self._acquire_permit(says, timeout)

    def leader(self) -> Any:
        """Return the value that the current leader passed to `campaign`, or None if there is no leader."""
        return _leader(self._call("holders"))

    def resign(self) -> None:
        """Give up the leadership, so that another candidate can be elected.

        Raises:
            RuntimeError: this process was not elected, or has lost the leadership because its lease expired.
        """
        self._release_permits()

    def _summary(self) -> str:
        return f"leader={_leader(self._call_for_repr('holders'))!r}"


def _forbid_lease_in_method() -> None:
    forbid_in_method("use a lease, which belongs to a process")


def _leader(holders: list[tuple[float, Any]]) -> Any:
    return holders[0][1] if holders else None


def _this_process() -> str:
    return f"process {os.getpid()} on {socket.gethostname()}"


def _held_by(holders: list[tuple[float, Any]]) -> str:
    descriptions = (f"{who} since {datetime.fromtimestamp(since):%Y-%m-%d %H:%M:%S}" for since, who in holders)
    return ", held by " + " and ".join(descriptions) if holders else ""
