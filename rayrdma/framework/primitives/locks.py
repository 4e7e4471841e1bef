"""Locks, semaphores and elections.

Each holder has a *permit* under a lease, which its process renews in the background. The permit is lost if the renewals
stop.

A holder may lose its permit without noticing. Each grant therefore has a *fencing token* that is higher than all
earlier ones. Writes made under the lock should carry the token, and their receiver should reject lower tokens.

A permit records the thread and the asyncio task that acquired it, and a release prefers the caller's own permits. The
async methods are plain functions that identify the caller and then return a coroutine, because `asyncio.wait_for` and
`asyncio.shield` run that coroutine in another task.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
import uuid
from collections.abc import Coroutine
from datetime import datetime
from operator import itemgetter
from pathlib import Path
from typing import Any, NamedTuple, Unpack

from rayrdma.framework.common.fork_hooks import forks
from rayrdma.framework.core.state_machine.context import forbid_in_method
from rayrdma.framework.primitives.base import (
    Options,
    Primitive,
    check_lease_duration,
    deadline_after,
    until_true,
)
from rayrdma.framework.primitives.claims import Claim, Cleanup
from rayrdma.framework.primitives.lease_renewer import LeaseRenewer
from rayrdma.framework.primitives.lock_state import Leases
from rayrdma.framework.primitives.steps import Steps, run, run_async
from rayrdma.interrupts import InterruptSafe
from rayrdma.model.errors import UsageError, require_integer
from rayrdma.process_state import per_process_cache
from rayrdma.system.steady_clock import monotonic


@per_process_cache(maxsize=4096)
def _highest_token(name: str) -> list[int]:
    """Return a mutable one-element list with the highest token that this process has received for an actor name."""
    return [0]


IS_FREE = until_true("is_free")


class Caller(NamedTuple):
    """The thread that acquires or releases a permit, and its current asyncio task if it has one."""

    thread: int
    task: asyncio.Task[Any] | None


class Permit(NamedTuple):
    """A permit that this process holds.

    Attributes:
        holder: the permit's unique holder id, which is its key in `Leases.held`.
        thread: the id of the thread that acquired it.
        renewals: the background renewer that keeps its lease alive.
        task: the asyncio task that acquired it, or None.
    """

    holder: str
    thread: int
    renewals: LeaseRenewer
    task: asyncio.Task[Any] | None = None

    def closeness_to(self, caller: Caller) -> int:
        """Return 2 if ``caller`` acquired this permit, 1 if other code on its thread did, and 0 otherwise."""
        return 0 if self.thread != caller.thread else 2 if self.task is caller.task else 1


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
        self._changing = InterruptSafe(threading.RLock())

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
        permit = self._new_permit(_caller())
        claim = self._claim_permit(permit)
        try:
            token = run(self._acquire_steps(claim, permit.holder, says, timeout))
            if token:
                self._hold_permit(permit)
            return token
        except BaseException:
            self._forget(permit)
            claim.roll_back()
            raise

    async def _acquire_async(self, caller: Caller, says: Any, timeout: float | None) -> int:
        """Wait for a permit as `_acquire_permit` does, without blocking the event loop."""
        permit = self._new_permit(caller)
        claim = self._claim_permit(permit)
        try:
            token = await run_async(self._acquire_steps(claim, permit.holder, says, timeout))
            if token:
                self._hold_permit(permit)
            return token
        except BaseException as error:
            self._forget(permit)
            await claim.roll_back_async(error)
            raise

    def _acquire_steps(self, claim: Claim, holder: str, says: Any, timeout: float | None) -> Steps[int]:
        deadline, seen = deadline_after(timeout), _highest_token(self._actor._info.name)
        call = "acquire_fenced", holder, self.lease, says, seen[0]
        token, seconds = yield claim.step(*call)
        while not token and monotonic() < deadline:
            token, seconds = yield claim.step(*call, event=IS_FREE, until=min(deadline, monotonic() + seconds))
        if token:
            seen[0] = max(seen[0], token)
        return int(token)

    def _new_permit(self, caller: Caller) -> Permit:
        _forbid_lease_in_method()
        return Permit(uuid.uuid4().hex, caller.thread, self._lease_renewer(), caller.task)

    def _claim_permit(self, permit: Permit) -> Claim:
        return Claim(
            self._actor,
            lambda _: self._call("release", permit.holder),
            itemgetter(0),
            repeatable=True,
            with_instance_id=True,
        )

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
        try:
            self._select_permits(_caller(), count, releasing)
            held = run(self._release_steps(releasing))
        except BaseException:
            if releasing:
                self._release_in_background(releasing).wait()
            raise
        self._check_held(held)

    async def _release_async(self, caller: Caller, count: int = 1) -> None:
        releasing: list[Permit] = []
        try:
            self._select_permits(caller, count, releasing)
            held = await run_async(self._release_steps(releasing))
        except BaseException as error:
            if releasing:
                await self._release_in_background(releasing).wait_async(error)
            raise
        self._check_held(held)

    def _select_permits(self, caller: Caller, count: int, releasing: list[Permit]) -> None:
        """Move ``count`` held permits to ``releasing``. The caller owns that list, in case of an interruption."""
        if count < 1:
            raise ValueError("n must be one or more")
        with self._changing:
            if len(self._held) < count:
                permits = "this" if count == 1 else f"{count} permits of this"
                raise RuntimeError(f"this process does not hold {permits} {type(self).__name__}")
            # Release the caller's own permits first. If they have expired and another thread or task has acquired one
            # since, that valid permit must not be released in their place.
            for permit in sorted(self._held, key=lambda permit: permit.closeness_to(caller))[::-1]:
                releasing.append(permit)
                try:
                    self._held.remove(permit)
                except ValueError:  # A signal handler has just released it.
                    releasing.pop()
                if len(releasing) == count:
                    break

    def _release_steps(self, permits: list[Permit]) -> Steps[list[bool]]:
        """Release permits, and return for each whether it was still held."""
        self._forget(*permits)
        held = []
        for permit in permits:
            held.append((yield self._step("release", permit.holder)))
        return held

    def _release_in_background(self, permits: list[Permit]) -> Cleanup:
        return Cleanup(self._actor, lambda: run(self._release_steps(permits)))

    def _check_held(self, held: list[bool]) -> None:
        if not all(held):
            raise RuntimeError(
                f"this process no longer holds this {type(self).__name__}: another process took it over, or its lease "
                f"expired after {self.lease:g} s without a renewal"
            )


class Semaphore(LeasedPrimitive):
    """A semaphore for the processes of a cluster, with an interface like that of `threading.Semaphore`.

    A permit is held under a lease, which a background thread renews. If the holder dies, the permit is freed when its
    lease expires. Only the holder of a permit can release it. ``with semaphore as token:`` acquires and
    releases one permit, and so does ``async with``.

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
        return self._acquire_permit(_this_process(), _wait_limit(blocking, timeout))

    def acquire_async(self, blocking: bool = True, timeout: float | None = None) -> Coroutine[Any, Any, int]:
        """Acquire a permit as `acquire` does, without blocking the event loop. Await the result.

        The permit belongs to the task that calls this method. If the call is cancelled, no permit stays acquired.
        """
        return self._acquire_async(_caller(), _this_process(), _wait_limit(blocking, timeout))

    def take_over(self, token: int) -> None:
        """Transfer a permit from another process to this one, which must then release it.

        The previous holder loses the permit, and its `release` raises RuntimeError. The token stays the same.

        Args:
            token: the fencing token that `acquire` returned to the previous holder.
        Raises:
            RuntimeError: no permit with this token is held, because it was released or its lease expired.
        """
        permit = self._new_permit(_caller())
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
        """Release permits that this process holds, starting with those of the calling task or thread.

        Args:
            n: the number of permits to release.
        Raises:
            RuntimeError: this process holds fewer than ``n`` permits, or has lost one because its lease expired or
                another process took it over.
            ValueError: ``n`` is less than 1.
        """
        self._release_permits(n)

    def release_async(self, n: int = 1) -> Coroutine[Any, Any, None]:
        """Release permits as `release` does, without blocking the event loop. Await the result.

        A release that has started completes even if its task is cancelled.
        """
        return self._release_async(_caller(), n)

    def __enter__(self) -> int:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    async def __aenter__(self) -> int:
        return await self.acquire_async()

    async def __aexit__(self, *_: object) -> None:
        await self.release_async()

    def _summary(self) -> str:
        holders = self._call_for_repr("holders")
        return f"value={self.value - len(holders)}{_held_by(holders)}"


class Lock(Semaphore):
    """A lock for the processes of a cluster, with an interface like that of `threading.Lock`. It is not reentrant.

    ``with lock as token:`` holds the lock and provides its fencing token, which is higher than all earlier ones. The
    lock is held under a lease, which a background thread renews. A paused holder can lose the lock without noticing, so
    send the token with each protected write, and have the receiver reject lower tokens than it has already seen.

    On an event loop, use ``async with lock as token:``. Tasks exclude each other even if they share one `Lock` object.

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

    def campaign_async(self, says: Any, timeout: float | None = None) -> Coroutine[Any, Any, int]:
        """Wait to be elected as `campaign` does, without blocking the event loop. Await the result.

        If the call is cancelled, this process does not stay elected.
        """
        return self._acquire_async(_caller(), says, timeout)

    def leader(self) -> Any:
        """Return the value that the current leader passed to `campaign`, or None if there is no leader."""
        return _leader(self._call("holders"))

    async def leader_async(self) -> Any:
        """Return the current leader's value as `leader` does, without blocking the event loop."""
        return _leader(await self._call_async("holders"))

    def resign(self) -> None:
        """Give up the leadership, so that another candidate can be elected.

        Raises:
            RuntimeError: this process was not elected, or has lost the leadership because its lease expired.
        """
        self._release_permits()

    def resign_async(self) -> Coroutine[Any, Any, None]:
        """Give up the leadership as `resign` does, without blocking the event loop. Await the result.

        A call that has started completes even if its task is cancelled.
        """
        return self._release_async(_caller())

    def _summary(self) -> str:
        return f"leader={_leader(self._call_for_repr('holders'))!r}"


def _caller() -> Caller:
    try:
        task = asyncio.current_task()
    except RuntimeError:  # This thread has no running event loop.
        task = None
    return Caller(threading.get_ident(), task)


def _wait_limit(blocking: bool, timeout: float | None) -> float | None:
    """Return the maximum seconds to wait, given the arguments of `Semaphore.acquire`."""
    if not blocking and timeout not in (None, -1):
        raise ValueError("can't specify a timeout for a non-blocking call")
    return timeout if blocking else 0


def _forbid_lease_in_method() -> None:
    forbid_in_method("use a lease, which belongs to a process")


def _leader(holders: list[tuple[float, Any]]) -> Any:
    return holders[0][1] if holders else None


def _this_process() -> str:
    return f"process {os.getpid()} on {socket.gethostname()}"


def _held_by(holders: list[tuple[float, Any]]) -> str:
    descriptions = (f"{who} since {datetime.fromtimestamp(since):%Y-%m-%d %H:%M:%S}" for since, who in holders)
    return ", held by " + " and ".join(descriptions) if holders else ""
