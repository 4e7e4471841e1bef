"""`Queue`, a replicated FIFO queue. An item taken with `Queue.take` returns to the queue if its worker fails."""

from __future__ import annotations

import contextlib
import math
import time
import uuid
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, Unpack

from ray.exceptions import RaySystemError
from ray.util.queue import Empty, Full

from rayrdma.actors.objects.api.decorator import read
from rayrdma.actors.objects.common.background_failures import describe
from rayrdma.actors.objects.primitives.base import (
    UNKNOWN_LEASE_S,
    Options,
    Primitive,
    check_lease_duration,
    deadline_after,
    until_true,
)
from rayrdma.actors.objects.primitives.claims import Claim, Cleanup
from rayrdma.actors.objects.primitives.dead_letters import DeadLetter, ids_of
from rayrdma.model.errors import EnvironmentProblem, UsageError, require_integer
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.serde.calls import MISSING_CODE_ERRORS
from rayrdma.replication.state_machine.context import forbid_in_method, lease_seconds_left, now

DECODE_ERRORS = *MISSING_CODE_ERRORS, EnvironmentProblem, RaySystemError
"""The exceptions that a call may raise if its result cannot be unpickled."""


class Retried(NamedTuple):
    """A queue entry that wraps an item with the number of its failed attempts. Other items are queued unwrapped."""

    item: Any
    attempts: int


class Loan(NamedTuple):
    """An item that a worker holds under a lease, during a `Queue.take` block.

    Attributes:
        item: the queue item.
        until: the log time (see `now`) at which the lease expires. An outage of the actor extends it.
        seconds: the duration of the lease.
        attempts: the number of earlier attempts that failed.
        max_attempts: the number of failures after which the item becomes a dead letter; 0 means no limit.
    """

    item: Any
    until: float
    seconds: float = UNKNOWN_LEASE_S
    attempts: int = 0
    max_attempts: int = 0


class Items:
    """The replicated state of a `Queue`.

    Attributes:
        most: the queue's ``maxsize``; 0 or less means no limit.
        items: the items that are waiting, oldest first.
        lent: the items that workers currently hold, by holder id.
        dead: the dead letters by id, oldest first. Each is ``(item, attempts, last error, time of that error)``.
    """

    def __init__(self, most: int) -> None:
        self.most = most
        self.items: deque[Any] = deque()
        self.lent: dict[str, Loan] = {}
        self.dead: dict[int, tuple[Any, int, str, float]] = {}
        self.last_dead_id = 0

    def __setstate__(self, state: dict[str, Any]) -> None:
        Items.__init__(self, state["most"])
        vars(self).update(state)
        self.lent = {holder: Loan(*loan) for holder, loan in self.lent.items()}

    def put(self, items: list[Any]) -> bool:
        """Append all items or none, and return whether they fit."""
        if 0 < self.most < self.size() + len(items):
            return False
        self.items.extend(items)
        return True

    def push(self, item: Any) -> None:
        """Append an item even if the queue is full. Used by `send` and `transaction`, which cannot wait."""
        self.items.append(item)

    def get(self, count: int) -> list[Any]:
        """Remove and return ``count`` items, or none if there are fewer."""
        self._take_back()
        return [self._pop()[0] for _ in range(count if count <= len(self.items) else 0)]

    def give_back(self, items: list[Any]) -> None:
        """Undo `get`."""
        self.items.extendleft(reversed(items))

    def lend(self, holder: str, seconds: float, max_attempts: int = 0) -> list[Any]:
        """Lend the first item for ``seconds``. Return a list with that item, or an empty one."""
        self._take_back()
        if holder in self.lent:  # The caller repeated this call after a restore, and the first call had succeeded.
            self.renew(holder, seconds)
        elif self.items:
            item, attempts = self._pop()
            self.lent[holder] = Loan(item, now() + seconds, seconds, attempts, max_attempts)
        else:
            return []
        return [self.lent[holder].item]

    def cancel_loan(self, holder: str) -> None:
        """Undo `lend`, without counting an attempt."""
        if (loan := self.lent.pop(holder, None)) is not None:
            self._return(loan.item, loan.attempts)

    def renew(self, holder: str, seconds: float) -> bool:
        """Extend a loan to ``seconds`` from now, and return whether it still existed."""
        self._take_back()
        if holder in self.lent:
            self.lent[holder] = self.lent[holder]._replace(until=now() + seconds, seconds=seconds)
        return holder in self.lent

    def done(self, holder: str, well: bool, error: str = "") -> bool:
        """End a loan, and return whether it still existed.

        Args:
            holder: the id of the loan's holder.
            well: True if the attempt succeeded, which consumes the item. If False, the item returns to the queue or
                becomes a dead letter.
            error: why the attempt failed.
        """
        self._take_back()
        if holder not in self.lent:
            return False
        loan = self.lent.pop(holder)
        if not well:
            self._fail(loan, error)
        return True

    def first_back(self) -> float:
        """Return the seconds until the earliest lease expires unless it is renewed, or infinity if nothing is lent."""
        return min((lease_seconds_left(*lease) for lease in self._leases()), default=math.inf)

    def list_dead(self, with_items: bool) -> list[tuple[Any, ...]]:
        """Return the id, attempts, error, time and optionally the item of each dead letter."""
        self._take_back()
        return [(id, *facts, item if with_items else None) for id, (item, *facts) in self.dead.items()]

    @read
    def dead_item(self, id: int) -> list[Any]:
        """Return a list with the item of a dead letter, or an empty one if there is no such letter."""
        return [self.dead[id][0]] if id in self.dead else []

    def requeue_dead(self, ids: list[int] | None) -> int | None:
        """Move the dead letters with these ids (None means all) to the back of the queue, and return their number.

        If they do not all fit, move none and return None.
        """
        ids = self._dead_ids(ids)
        if ids and not self.put([self.dead[id][0] for id in ids]):
            return None
        return self.clear_dead(ids)

    def clear_dead(self, ids: list[int] | None) -> int:
        """Delete the dead letters with these ids (None means all), and return their number."""
        return len([self.dead.pop(id) for id in self._dead_ids(ids)])

    def _dead_ids(self, ids: list[int] | None) -> list[int]:
        self._take_back()
        return [*self.dead] if ids is None else sorted(self.dead.keys() & ids)

    def _pop(self) -> tuple[Any, int]:
        entry = self.items.popleft()
        return entry if type(entry) is Retried else (entry, 0)

    def _return(self, item: Any, attempts: int) -> None:
        self.items.appendleft(Retried(item, attempts) if attempts else item)

    def _fail(self, loan: Loan, error: str) -> None:
        attempts = loan.attempts + bool(loan.max_attempts)
        if 0 < loan.max_attempts <= attempts:
            self.last_dead_id += 1
            self.dead[self.last_dead_id] = loan.item, attempts, error, now()
        else:
            self._return(loan.item, attempts)

    def _leases(self) -> Iterator[tuple[float, float]]:
        return ((loan.until, loan.seconds) for loan in self.lent.values())

    def _take_back(self) -> None:
        if not self.lent:
            return
        # An outage of the actor can only extend a lease, so a loan whose ``until`` is in the future has not expired.
        # Testing that first skips the slower `lease_seconds_left` for most loans.
        log_time = now()
        expired = [
            holder
            for holder, loan in self.lent.items()
            if loan.until <= log_time and lease_seconds_left(loan.until, loan.seconds) <= 0
        ]
        for loan in map(self.lent.pop, reversed(expired)):
            self._fail(loan, f"the lease of {loan.seconds:g} s expired: the worker died or stopped renewing it")

    @read
    def has_items(self) -> bool:
        """Return whether an item can be taken."""
        return bool(self.items)

    @read
    def has_items_or_loans(self) -> bool:
        """Return whether an item is waiting, or is lent under a lease that may expire and so return it."""
        return bool(self.items) or any(until < math.inf for until, _ in self._leases())

    @read
    def has_room(self) -> bool:
        """Return whether one more item fits."""
        return not 0 < self.most <= self.size()

    @read
    def size(self) -> int:
        """Return the number of items, including those that are lent."""
        return len(self.items) + len(self.lent)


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
        until = _deadline(block, timeout)
        if self._call("put", [item]):
            return
        claim = Claim(self._actor)
        try:
            raise_if_expired(until, Full)
            while not claim.call("put", [item], event=HAS_CAPACITY, until=until):
                raise_if_expired(until, Full)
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

    @contextlib.contextmanager
    def take(
        self, block: bool = True, timeout: float | None = None, lease: float = 10.0, max_attempts: int | None = None
    ) -> Iterator[Any]:
        """Borrow the first item for a ``with`` block, as in ``with jobs.take() as job:``.

        The item is removed only when the block completes. An attempt fails if the block raises, if the lease expires,
        or if the item cannot be unpickled in this process. The item then returns to the front of the queue.

        Args:
            block: if False, do not wait for an item, and ignore ``timeout``.
            timeout: the maximum seconds to wait for an item. None waits indefinitely.
            lease: the seconds after which the item returns to the queue if this process dies. The lease is renewed
                while the block runs.
            max_attempts: the number of failed attempts after which the item moves to the `dead_letters` instead of
                returning. Only attempts that were made with a ``max_attempts`` count. None retries without limit.
        Yields:
            The item.
        Raises:
            Empty: no item arrived within ``timeout``, or there is none and ``block`` is False.
            RuntimeError: at the end of the block, if the lease has expired. Another worker may have the item.
            UsageError: ``lease`` is not positive, ``max_attempts`` is not a positive integer, or the caller is a
                replicated method.
            ValueError: ``timeout`` is negative.
        """
        forbid_in_method("use a lease, which belongs to a process")
        check_lease_duration(lease)
        limit, until = _attempt_limit(max_attempts), _deadline(block, timeout)
        holder, renewals = uuid.uuid4().hex, self._lease_renewer()

        def undo(_: Any) -> None:
            if claim.decode_error:
                self._call("done", holder, False, claim.decode_error)
            else:
                self._call("cancel_loan", holder)

        def finish() -> Any:
            renewals.end(holder)
            return self._call("done", holder, not failure, failure)

        claim: Claim = Claim(self._actor, undo, bool, repeatable=True)
        try:
            item = self._wait_for_item(claim, until, "lend", holder, lease, limit)
            renewals.begin(holder, self._renewal(lease))
        except BaseException:
            renewals.end(holder)
            claim.roll_back()
            raise
        failure = "the worker was interrupted"
        try:
            yield item
            failure = ""
        except BaseException as error:
            failure = _describe(error)
            raise
        finally:
            try:
                held = finish()
            except BaseException:
                Cleanup(self._actor, finish).wait()
                raise
        if not held:
            raise RuntimeError(
                f"the item's lease expired after {lease:g} s without a renewal, so another worker may have it. "
                "Pass a longer lease= to take()."
            )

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
        items = claim.call(method, *args)
        while not items:
            raise_if_expired(until, Empty)
            event, at = _consumer_wait(self._call("first_back"), until)
            items = claim.call(method, *args, event=event, until=at)
        return items[0]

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
        until = _deadline(block, timeout)
        if await self._actor.put.call_async([item]):
            return
        claim = Claim(self._actor)
        try:
            raise_if_expired(until, Full)
            while not await claim.call_async("put", [item], event=HAS_CAPACITY, until=until):
                raise_if_expired(until, Full)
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
            items = await claim.call_async("get", 1)
            while not items:
                raise_if_expired(until, Empty)
                event, at = _consumer_wait(await self._actor.first_back.call_async(), until)
                items = await claim.call_async("get", 1, event=event, until=at)
            return items[0]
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
        """Stop the queue and delete its items. This is an alias of `stop`, for compatibility with Ray's queue.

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
    return HAS_ITEMS, min(until, time.monotonic() + first_back_s)


def _attempt_limit(max_attempts: Any) -> int:
    if isinstance(max_attempts, bool):
        raise UsageError(f"max_attempts must be an integer >= 1, not {max_attempts!r}")
    return 0 if max_attempts is None else require_integer(max_attempts, "max_attempts", least=1)


def _describe(error: BaseException) -> str:
    """Describe an exception in one line, with characters that are invalid in UTF-8 escaped."""
    try:
        return describe(error).encode(errors="backslashreplace").decode()
    except Exception:  # The exception's own __str__ raised.
        return type(error).__name__


def _deadline(block: bool, timeout: float | None) -> float:
    """Return the monotonic deadline for a call's ``block`` and ``timeout`` arguments."""
    if block and timeout is not None and timeout < 0:
        raise ValueError("'timeout' must be a non-negative number")
    return deadline_after(timeout if block else 0)


def raise_if_expired(until: float, error: type[Exception]) -> None:
    """Raise ``error`` if the monotonic deadline ``until`` has passed."""
    if time.monotonic() >= until:
        raise error
