"""`Queue`, a replicated FIFO queue. An item taken with `Queue.take` returns to the queue if its worker fails."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Iterable
from pathlib import Path
from typing import Any, ClassVar, Unpack

from ray.exceptions import RaySystemError
from ray.util.queue import Empty, Full

from rayrdma.framework.core.consensus.waits import WaitCall
from rayrdma.framework.core.serde.calls import MISSING_CODE_ERRORS
from rayrdma.framework.core.state_machine.context import forbid_in_method
from rayrdma.framework.primitives.base import (
    Options,
    Primitive,
    check_lease_duration,
    deadline_after,
    until_true,
)
from rayrdma.framework.primitives.borrowing import Attempt, Borrowing
from rayrdma.framework.primitives.claims import Claim
from rayrdma.framework.primitives.dead_letters import DeadLetter, ids_of
from rayrdma.framework.primitives.queue_state import Items
from rayrdma.framework.primitives.steps import Steps, run, run_async
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_integer
from rayrdma.system.steady_clock import monotonic

DECODE_ERRORS = *MISSING_CODE_ERRORS, EnvironmentProblem, RaySystemError
"""The exceptions that a call may raise if its result cannot be unpickled."""


HAS_ITEMS, HAS_CAPACITY = until_true("has_items"), until_true("has_room")
HAS_ITEMS_OR_LOANS = until_true("has_items_or_loans")


class Queue(Primitive):
    """A FIFO queue with the interface of `ray.util.queue.Queue`, whose items survive the crash of any process.

    Args:
        maxsize: the maximum number of items, including those that workers hold through `take`. 0 or less means no
            limit.
        name: the name under which other processes find the queue. It is created if the name is free. None creates a
            new, unnamed queue.
        namespace: the namespace of ``name``. None means this job's Ray namespace.
        storage_path: the directory or bucket in which a named queue is stored. None uses the job's default (see
            `rayrdma.init`), and an empty string turns storage off.
        **options: ``pool``, ``ttl`` and the other `Options` that all primitives accept.
    Raises:
        UsageError: ``maxsize`` is not an integer, or the name belongs to an actor of another class or to a queue with a
            different ``maxsize``.
    """

    _replicated = Items
    _sendable_methods: ClassVar = {"put": lambda item: ("push", item)}

    def __init__(
        self,
        maxsize: int = 0,
        name: str | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        self.maxsize = require_integer(maxsize, "the maxsize of a Queue (its first argument)")
        self._get_or_create(name, namespace, storage_path, options, self.maxsize)

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """Add an item to the back of the queue. If the queue is full, wait for a free slot.

        Args:
            item: any picklable value.
            block: if False, do not wait, and ignore ``timeout``.
            timeout: the maximum seconds to wait. None waits indefinitely.
        Raises:
            Full: the queue is still full after ``timeout``, or is full and ``block`` is False.
            ValueError: ``timeout`` is negative.
        """
        until, claim = _deadline(block, timeout), Claim(self._actor)
        try:
            run(self._put_steps(claim, until, item))
        except BaseException:
            claim.roll_back()
            raise

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        """Remove and return the first item. If the queue is empty, wait for one.

        If the call is interrupted, or the item cannot be unpickled in this process, the item stays in the queue. If the
        process is killed, the item may be lost: use `take` for work that must not be lost.

        Args:
            block: if False, do not wait, and ignore ``timeout``.
            timeout: the maximum seconds to wait. None waits indefinitely.
        Raises:
            Empty: no item arrived within ``timeout``, or there is none and ``block`` is False.
            ValueError: ``timeout`` is negative.
        """
        until, claim = _deadline(block, timeout), self._claim_items()
        try:
            return self._wait_for_item(claim, until, "get", 1)
        except BaseException:
            claim.roll_back()
            raise

    def take(
        self, block: bool = True, timeout: float | None = None, lease: float = 10.0, max_attempts: int | None = None
    ) -> Borrowing:
        """Borrow the first item for a block, as in ``with jobs.take() as job:`` or ``async with jobs.take() as job:``.

        The item is removed only when the block completes. An attempt fails if the block raises or is cancelled, if the
        lease expires, or if the item cannot be unpickled in this process. The item then returns to the front of the
        queue.

        Args:
            block: if False, do not wait for an item, and ignore ``timeout``.
            timeout: the maximum seconds to wait for an item. None waits indefinitely.
            lease: the seconds after which the item returns to the queue if this process dies. The lease is renewed
                while the block runs.
            max_attempts: the number of failed attempts after which the item moves to the `dead_letters` instead of
                returning. Only attempts that were made with a ``max_attempts`` count. None retries without limit.
                The count spans workers, failovers and restores. There is no delay between attempts.
        Returns:
            A context manager that provides the item.
        Raises:
            Empty: no item arrived within ``timeout``, or there is none and ``block`` is False.
            RuntimeError: at the end of the block, if the lease has expired. Another worker may have the item.
            UsageError: ``lease`` is not positive, ``max_attempts`` is not a positive integer, or the caller is a
                replicated method.
            ValueError: ``timeout`` is negative.
        """

        def new_attempt() -> Attempt:
            forbid_in_method("use a lease, which belongs to a process")
            check_lease_duration(lease)
            limit, until = _attempt_limit(max_attempts), _deadline(block, timeout)
            return Attempt(
                self, lease, lambda claim, holder: self._get_steps(claim, until, "lend", holder, lease, limit)
            )

        return Borrowing(self, timeout, new_attempt)

    def dead_letters(self) -> list[DeadLetter]:
        """Return a `DeadLetter` for each item that has used up its ``max_attempts`` in `take`, oldest first.

        The letters stay in the queue's state until they are requeued or cleared.
        """
        # Try a single call first. If an item cannot be unpickled, fetch the items one by one below, so that only its
        # letter is affected.
        with contextlib.suppress(*DECODE_ERRORS):
            return [DeadLetter(*letter) for letter in self._call("list_dead", True)]
        letters = []
        for id, attempts, error, failed_at, _ in self._call("list_dead", False):
            try:
                letters += [DeadLetter(id, attempts, error, failed_at, item) for item in self._call("dead_item", id)]
            except DECODE_ERRORS as problem:
                if isinstance(problem, EnvironmentProblem) and type(problem) is not EnvironmentProblem:
                    raise  # A subclass, such as ActorStopped, concerns the queue and not the item.
                letters.append(DeadLetter(id, attempts, error, failed_at, None, problem))
        return letters

    def requeue_dead_letters(self, letters: Iterable[DeadLetter | int] | None = None) -> int:
        """Move dead letters to the back of the queue, reset their attempts, and return how many were moved.

        Args:
            letters: the letters or their ids. None means all. Letters that no longer exist are skipped.
        Raises:
            Full: the letters do not all fit into ``maxsize``, so none was moved.
            UsageError: ``letters`` is not a collection of letters or ids.
        """
        count: int | None = self._call("requeue_dead", ids_of(letters))
        if count is None:
            raise Full(f"the dead letters do not fit into maxsize={self.maxsize}; requeue fewer at a time")
        return count

    def clear_dead_letters(self, letters: Iterable[DeadLetter | int] | None = None) -> int:
        """Delete dead letters, and return how many were deleted.

        Args:
            letters: the letters or their ids. None means all. Letters that no longer exist are skipped.
        Raises:
            UsageError: ``letters`` is not a collection of letters or ids.
        """
        count: int = self._call("clear_dead", ids_of(letters))
        return count

    def _claim_items(self) -> Claim:
        return Claim(self._actor, lambda items: self._call("give_back", items), bool)

    def _wait_for_item(self, claim: Claim, until: float, method: str, *args: Any) -> Any:
        return run(self._get_steps(claim, until, method, *args))

    def _get_steps(self, claim: Claim, until: float, method: str, *args: Any) -> Steps[Any]:
        """Call a state method until it provides an item, and return the item. Raise Empty after ``until``."""
        items = yield claim.step(method, *args)
        while not items:
            raise_if_expired(until, Empty)
            event, at = _consumer_wait((yield self._step("first_back")), until)
            items = yield claim.step(method, *args, event=event, until=at)
        return items[0]

    def _put_steps(self, claim: Claim, until: float, item: Any) -> Steps[None]:
        """Add an item as soon as it fits. Raise Full after ``until``."""
        added = yield self._step("put", [item])
        while not added:
            raise_if_expired(until, Full)
            added = yield claim.step("put", [item], event=HAS_CAPACITY, until=until)

    async def put_async(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """Add an item to the back of the queue, without blocking the event loop.

        A cancelled call may or may not have added the item.

        Args:
            item: any picklable value.
            block: if False, do not wait for a free slot, and ignore ``timeout``.
            timeout: the maximum seconds to wait. None waits indefinitely.
        Raises:
            Full: the queue is still full after ``timeout``, or is full and ``block`` is False.
            ValueError: ``timeout`` is negative.
        """
        until, claim = _deadline(block, timeout), Claim(self._actor)
        try:
            await run_async(self._put_steps(claim, until, item))
        except BaseException as error:
            await claim.roll_back_async(error)
            raise

    async def get_async(self, block: bool = True, timeout: float | None = None) -> Any:
        """Remove and return the first item, without blocking the event loop. A cancelled call takes no item.

        Args:
            block: if False, do not wait for an item, and ignore ``timeout``.
            timeout: the maximum seconds to wait. None waits indefinitely.
        Raises:
            Empty: no item arrived within ``timeout``, or there is none and ``block`` is False.
            ValueError: ``timeout`` is negative.
        """
        until, claim = _deadline(block, timeout), self._claim_items()
        try:
            return await run_async(self._get_steps(claim, until, "get", 1))
        except BaseException as error:
            await claim.roll_back_async(error)
            raise

    def put_nowait(self, item: Any) -> None:
        """Add an item to the back of the queue without waiting.

        Args:
            item: any picklable value.
        Raises:
            Full: the queue is full.
        """
        self.put(item, block=False)

    def get_nowait(self) -> Any:
        """Remove and return the first item without waiting.

        Raises:
            Empty: no item is available.
        """
        return self.get(block=False)

    def put_nowait_batch(self, items: Iterable[Any]) -> None:
        """Add several items atomically, without waiting.

        Args:
            items: the items, in order.
        Raises:
            Full: the items do not all fit, so none was added.
            TypeError: ``items`` is not iterable.
        """
        if not isinstance(items, Iterable):
            raise TypeError("Argument 'items' must be an Iterable")
        if not self._call("put", list(items)):
            raise Full

    def get_nowait_batch(self, num_items: int) -> list[Any]:
        """Remove several items atomically, without waiting, and return them as a list.

        Args:
            num_items: the exact number of items to remove.
        Raises:
            Empty: fewer items are available, so none was removed.
            TypeError: ``num_items`` is not an integer.
            ValueError: ``num_items`` is negative.
        """
        if not isinstance(num_items, int):
            raise TypeError("Argument 'num_items' must be an int")
        if num_items < 0:
            raise ValueError("'num_items' must be nonnegative")
        claim = self._claim_items()
        try:
            items: list[Any] = claim.call("get", num_items)
            if len(items) < num_items:
                raise Empty
            return items
        except BaseException:
            claim.roll_back()
            raise

    def qsize(self) -> int:
        """Return the number of items, including those that workers hold through `take`, but not dead letters."""
        size: int = self._call("size")
        return size

    size = __len__ = qsize

    def empty(self) -> bool:
        """Return whether the queue has no items. Items that workers hold through `take` count as being in the queue."""
        return self.qsize() == 0

    def full(self) -> bool:
        """Return whether the queue has reached its ``maxsize``. An unlimited queue is never full."""
        return 0 < self.maxsize <= self.qsize()

    def shutdown(self, force: bool = False, grace_period_s: int = 5) -> None:
        """Call `stop` without arguments, for compatibility with Ray's queue. A stored queue refuses that.

        Args:
            force: ignored. The queue always stops without a grace period.
            grace_period_s: ignored.
        """
        self.stop()

    def _summary(self) -> str:
        return f"items={self._call_for_repr('size')}" + (f"/{self.maxsize}" if self.maxsize > 0 else "")


def _consumer_wait(first_back_s: float, until: float) -> tuple[WaitCall, float]:
    """Return the condition that a blocked consumer waits for, and the time at which it retries regardless.

    The expiry of a lease does not wake any waiter, so a consumer sets its own timer for the earliest one. If nothing is
    lent yet, the consumer also waits for a first loan, so that it can set that timer.

    Args:
        first_back_s: the seconds until the earliest lease expires, or infinity if nothing is lent.
        until: the consumer's deadline on the monotonic clock.
    """
    if first_back_s == math.inf:
        return HAS_ITEMS_OR_LOANS, until
    return HAS_ITEMS, min(until, monotonic() + first_back_s)


def _attempt_limit(max_attempts: Any) -> int:
    if isinstance(max_attempts, bool):
        raise UsageError(f"max_attempts must be an integer >= 1, not {max_attempts!r}")
    return 0 if max_attempts is None else require_integer(max_attempts, "max_attempts", least=1)


def _deadline(block: bool, timeout: float | None) -> float:
    """Return the monotonic deadline for a call's ``block`` and ``timeout`` arguments."""
    if block and timeout is not None and timeout < 0:
        raise ValueError("'timeout' must be a non-negative number")
    return deadline_after(timeout if block else 0)


def raise_if_expired(until: float, error: type[Exception]) -> None:
    """Raise ``error`` if the monotonic deadline ``until`` has passed."""
    if monotonic() >= until:
        raise error
