"""A cluster-wide lock per actor name, because a name may be taken in any pool or by a stand-alone actor.

The lock is a lease in Ray's key-value store. A background job of the holder renews it for as long as needed, which
may include a constructor and the restore of a pool. A waiter takes the lock over once the renewals have stopped. The
holder may only have been paused, so it calls `NameLock.check` immediately before it takes the name.
"""

from __future__ import annotations

import math
import time
import uuid
from collections.abc import Callable
from hashlib import blake2b
from typing import Any, Self

from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put
from ray.util.client import ray as ray_client

from rayrdma.framework.common.scheduler import Job
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.ray_support.head import head
from rayrdma.system.ray_support.nodes import NAMESPACE
from rayrdma.system.steady_clock import monotonic

LEASE_S = 5.0
"""How long a holder may go without renewing its lease before a waiter takes the lock over."""
RENEWALS_PER_LEASE = 10
POLL_INTERVAL_S = 0.005
UPGRADE_POLL_INTERVAL_S = 0.05
LOOKUP_VALID_S = 0.05
"""How long a name counts as free after a lookup under its lock. That is brief, because a restore takes no lock."""


class NameLockLost(EnvironmentProblem):
    """Another process has taken the lock over, so the name must be looked up again."""


class NameLock:
    """A context manager that holds the lock of one full name. Use each instance once."""

    _KEY_PREFIX = b"name "

    def __init__(self, name: str) -> None:
        self._name = name
        self._key = self._KEY_PREFIX + blake2b(name.encode(), digest_size=16).digest()
        self._token = uuid.uuid4().bytes
        self._released, self._renewals = False, 0
        self._renewer = Job(name, "name lock renewal", _with_ray_client(self._renew), LEASE_S / RENEWALS_PER_LEASE)
        # The monotonic time just before the lock was acquired; the lease cannot have begun earlier.
        self._requested_at = 0.0

    def __enter__(self) -> Self:
        head().wait_until_reachable()
        self._acquire()
        self._renewer.run_in(LEASE_S / RENEWALS_PER_LEASE)
        return self

    def __exit__(self, *_: object) -> None:
        self._released = True
        if self._is_held():
            _internal_kv_del(self._key, namespace=NAMESPACE)
        self._renewer.run_in(0)

    def check(self) -> None:
        """Raise NameLockLost if the lock was taken over."""
        if not self._is_held():
            raise NameLockLost(f"this process was paused while it created {self._name!r}; create it again")

    def _is_held(self) -> bool:
        return monotonic() < self._requested_at + LEASE_S / 2 or _get(self._key) == self._token

    def _acquire(self) -> None:
        seen: tuple[bytes, bytes | None] | None = None  # the holder's token and latest renewal, as last observed
        silent_s, takeovers = 0.0, 0
        while True:
            self._requested_at = began = monotonic()
            if _put_if_absent(self._key, self._token):
                return
            if (holder := _get(self._key)) is None:
                continue
            if (now := (holder, _get(_renewal_key(holder)))) != seen:
                seen, silent_s, takeovers = now, 0.0, 0
            elif silent_s > LEASE_S:
                if self._take_over(holder, takeovers):
                    return
                silent_s, takeovers = 0.0, takeovers + 1
            self._pause()
            # Cap the time that one poll adds. While Ray's head or this process is paused, no renewal can be observed,
            # so that time must not count against the holder.
            silent_s += min(monotonic() - began, LEASE_S / RENEWALS_PER_LEASE)

    def _pause(self) -> None:
        time.sleep(POLL_INTERVAL_S)

    def _take_over(self, holder: bytes, attempt: int) -> bool:
        """Try to replace a holder whose lease has expired. Return False if another waiter wins.

        The store has no compare-and-swap, so waiters compete to create a marker key. The marker is never deleted,
        because a slow waiter could otherwise win it again. If the winner dies, the next attempt uses another marker.
        """
        if not _put_if_absent(b"name takeover %d " % attempt + holder, b"") or _get(self._key) != holder:
            return False
        _internal_kv_put(self._key, self._token, namespace=NAMESPACE)
        _internal_kv_del(_renewal_key(holder), namespace=NAMESPACE)
        return True

    def _renew(self) -> None:
        if not self._released:
            self._renewals += 1
            _internal_kv_put(_renewal_key(self._token), b"%d" % self._renewals, namespace=NAMESPACE)
            return
        self._renewer.cancel()
        if self._renewals:
            _internal_kv_del(_renewal_key(self._token), namespace=NAMESPACE)


class ConstructionLock(NameLock):
    """A name's lock, which a creator holds from its lookup, through the constructor, until it has taken the name."""

    _found_free_at = -math.inf

    def __getstate__(self) -> dict[str, Any]:
        """Return a copy for the task that acts for a Ray Client. It can check the lock, but has another clock."""
        return vars(self) | {"_renewer": None, "_requested_at": -math.inf, "_found_free_at": -math.inf}

    def record_free(self) -> None:
        """Record that a lookup has just found no actor of this name."""
        self._found_free_at = monotonic()

    def was_just_free(self) -> bool:
        """Return whether the name was free so recently that another lookup is unnecessary."""
        return monotonic() < self._found_free_at + LOOKUP_VALID_S


class UpgradeLock(NameLock):
    """Makes an upgrade wait for the one in progress, until a monotonic ``deadline``. Lookups are not affected."""

    _KEY_PREFIX = b"upgrade "

    def __init__(self, name: str, deadline: float) -> None:
        super().__init__(name)
        self._deadline = deadline

    def check(self) -> None:
        """Raise EnvironmentProblem if a later upgrade has taken the lock over."""
        if not self._is_held():
            raise EnvironmentProblem(
                f"a later upgrade of {self._name!r} has overtaken this one while this process was paused; "
                "upgrade again to replace that version"
            )

    def _pause(self) -> None:
        if monotonic() >= self._deadline:
            raise EnvironmentProblem(
                f"another upgrade of {self._name!r} is still in progress; try again with a longer timeout"
            )
        time.sleep(UPGRADE_POLL_INTERVAL_S)


class MoveLock(NameLock):
    """Held, by actor id, by a caller that moves a member out of its pool and into its own job."""

    _KEY_PREFIX = b"move "


def _with_ray_client(step: Callable[[], None]) -> Callable[[], None]:
    """Make a background job use this thread's Ray Client. With ``allow_multiple``, other threads have none."""
    if not ray_client.is_connected():
        return step
    context = ray_client.get_context()

    def run() -> None:
        previous = ray_client.set_context(context)
        try:
            step()
        finally:
            ray_client.set_context(previous)

    return run


def _renewal_key(token: bytes) -> bytes:
    """Return the key for a holder's renewals. It is not the lock's key, so a late renewal cannot evict a successor."""
    return b"name renewal " + token


def _get(key: bytes) -> bytes | None:
    return _internal_kv_get(key, namespace=NAMESPACE)  # type: ignore[no-any-return]


def _put_if_absent(key: bytes, value: bytes) -> bool:
    return not _internal_kv_put(key, value, overwrite=False, namespace=NAMESPACE)
