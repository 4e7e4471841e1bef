"""A replicated queue. An item that is being worked on returns to the queue if its worker fails."""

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
from rayrdma.actors.objects.primitives.base import UNKNOWN_LEASE_S, Options, ReadyMade, end_of, expect_lease, until_true
from rayrdma.actors.objects.primitives.claims import Claim, Cleanup
from rayrdma.actors.objects.primitives.dead_letters import DeadLetter, ids_of
from rayrdma.model.errors import EnvironmentProblem, UsageError, whole
from rayrdma.replication.consensus.waits import WaitCall
from rayrdma.replication.serde.calls import LACKING
from rayrdma.replication.state_machine.context import expect_no_step, lease_seconds_left, now

DECODE_ERRORS = *LACKING, EnvironmentProblem, RaySystemError
"""What a call may raise if its result cannot be unpickled."""


class Retried(NamedTuple):
    """Stands in the queue for an item that has failed before."""

    item: Any
    attempts: int


class Loan(NamedTuple):
    """An item that a worker has taken.

    Attributes:
        until: when its lease ends, by `now`, unless there is an outage.
        seconds: the duration of its lease.
        attempts: that failed before this one.
        max_attempts: after which it becomes a dead letter; 0 if there is no limit.
    """

    item: Any
    until: float
    seconds: float = UNKNOWN_LEASE_S
    attempts: int = 0
    max_attempts: int = 0


class Items:
    """The state of `Queue`.

    Attributes:
        lent: by holder.
        dead: the dead letters by id, oldest first: the item, its attempts, its last error and the time of that.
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
        """Append the item of a message even if the queue is full, because its sender cannot wait."""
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
        if holder in self.lent:  # The call is repeated after a restore.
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
        """End a loan, and return whether it still existed. Unless it went ``well``, it counts as a failed attempt."""
        self._take_back()
        if holder not in self.lent:
            return False
        loan = self.lent.pop(holder)
        if not well:
            self._fail(loan, error)
        return True

    def first_back(self) -> float:
        """Return the seconds until the first lease expires if nobody renews it."""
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
        """Append these dead letters, or all. Return their number, or None and append none if they do not fit."""
        ids = self._dead_ids(ids)
        if ids and not self.put([self.dead[id][0] for id in ids]):
            return None
        return self.clear_dead(ids)

    def clear_dead(self, ids: list[int] | None) -> int:
        """Delete these dead letters, or all, and return their number."""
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
        present = now()  # Outages only extend a lease, so one comparison rules out most loans.
        late = [
            holder
            for holder, loan in self.lent.items()
            if loan.until <= present and lease_seconds_left(loan.until, loan.seconds) <= 0
        ]
        for loan in map(self.lent.pop, reversed(late)):
            self._fail(loan, f"the lease of {loan.seconds:g} s expired: the worker died or stopped renewing it")

    @read
    def has_items(self) -> bool:
        """Return whether an item can be taken."""
        return bool(self.items)

    @read
    def has_items_or_loans(self) -> bool:
        """Return whether an item can be taken now, or when a lease expires."""
        return bool(self.items) or any(until < math.inf for until, _ in self._leases())

    @read
    def has_room(self) -> bool:
        """Return whether one more item fits."""
        return not 0 < self.most <= self.size()

    @read
    def size(self) -> int:
        """Return the number of items, including those that are lent."""
        return len(self.items) + len(self.lent)


HAS_ITEMS, HAS_ROOM = until_true("has_items"), until_true("has_room")
HAS_ITEMS_OR_LOANS = until_true("has_items_or_loans")


class Queue(ReadyMade):
    """As `ray.util.queue.Queue`, but that what is in it outlives every process."""

    _replicated = Items
    _messages: ClassVar = {"put": lambda item: ("push", item)}

    def __init__(
        self,
        maxsize: int = 0,
        name: str | None = None,
        namespace: str | None = None,
        storage_path: str | Path | None = None,
        **options: Unpack[Options],
    ) -> None:
        self.maxsize = whole(maxsize, "the maxsize of a Queue, which comes before its name,")
        self._make(name, namespace, storage_path, options, self.maxsize)

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """Add an item; wait up to ``timeout`` seconds for room, or for ever.

        Raises:
            Full: there is none.
        """
        until = _end(block, timeout)
        if self._ask("put", [item]):
            return
        claim = Claim(self._actor)
        try:
            expect_time(until, Full)
            while not claim.call("put", [item], event=HAS_ROOM, until=until):
                expect_time(until, Full)
        except BaseException:
            claim.roll_back()
            raise

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        """Remove and return the first item. Wait up to ``timeout`` seconds for one, or indefinitely.

        If the call is interrupted, or the item cannot be unpickled in this process, the item stays in the queue.

        Raises:
            Empty: there is no item.
        """
        until, claim = _end(block, timeout), self._claim_items()
        try:
            return self._wait_for_item(claim, until, "get", 1)
        except BaseException:
            claim.roll_back()
            raise

    @contextlib.contextmanager
    def take(
        self, block: bool = True, timeout: float | None = None, lease: float = 10.0, max_attempts: int | None = None
    ) -> Iterator[Any]:
        """Take the first item for a ``with`` block, and remove it when the block ends: ``with jobs.take() as job:``.

        An attempt fails if the block raises, if the lease expires, or if the item cannot be unpickled in this process.
        The item then returns to the front of the queue.

        Args:
            lease: the seconds after which the item returns if this process dies. It is renewed while the block runs.
            max_attempts: moves the item to the `dead_letters` instead, once it has failed this many times. Only
                attempts that were made with a ``max_attempts`` count.
        Raises:
            Empty: there is no item.
            RuntimeError: at the end of the block, if the lease has expired. Another worker may have the item.
            UsageError: ``lease`` is not positive, or ``max_attempts`` is not a positive integer.
        """
        expect_no_step("use a lease, which belongs to a process")
        expect_lease(lease)
        limit, until = _attempt_limit(max_attempts), _end(block, timeout)
        holder, renewals = uuid.uuid4().hex, self._renewals()

        def undo(_: Any) -> None:
            if claim.decode_error:
                self._ask("done", holder, False, claim.decode_error)
            else:
                self._ask("cancel_loan", holder)

        def finish() -> Any:
            renewals.end(holder)
            return self._ask("done", holder, not failure, failure)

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
            raise RuntimeError(f"the item was taken back, {lease:g} s after this process last renewed its lease")

    def dead_letters(self) -> list[DeadLetter]:
        """Return the items that have used up the ``max_attempts`` of `take`, oldest first, without removing them."""
        with contextlib.suppress(*DECODE_ERRORS):  # The calls below find the item that is at fault, or fail as well.
            return [DeadLetter(*letter) for letter in self._ask("list_dead", True)]
        letters = []
        for id, attempts, error, failed_at, _ in self._ask("list_dead", False):
            try:
                letters += [DeadLetter(id, attempts, error, failed_at, item) for item in self._ask("dead_item", id)]
            except DECODE_ERRORS as problem:
                if isinstance(problem, EnvironmentProblem) and type(problem) is not EnvironmentProblem:
                    raise  # A subclass, such as ObjectStopped, concerns the queue and not the item.
                letters.append(DeadLetter(id, attempts, error, failed_at, None, problem))
        return letters

    def requeue_dead_letters(self, letters: Iterable[DeadLetter | int] | None = None) -> int:
        """Move dead letters to the back of the queue, with no attempts counted, and return how many were moved.

        Args:
            letters: the letters or their ids; all by default. Letters that no longer exist are skipped.
        Raises:
            Full: they do not all fit, so none was moved.
        """
        count: int | None = self._ask("requeue_dead", ids_of(letters))
        if count is None:
            raise Full(f"the dead letters do not fit into maxsize={self.maxsize}; requeue fewer at a time")
        return count

    def clear_dead_letters(self, letters: Iterable[DeadLetter | int] | None = None) -> int:
        """Delete dead letters, and return how many were deleted.

        Args:
            letters: the letters or their ids; all by default. Letters that no longer exist are skipped.
        """
        count: int = self._ask("clear_dead", ids_of(letters))
        return count

    def _claim_items(self) -> Claim:
        return Claim(self._actor, lambda items: self._ask("give_back", items), bool)

    def _wait_for_item(self, claim: Claim, until: float, method: str, *args: Any) -> Any:
        items = claim.call(method, *args)
        while not items:
            expect_time(until, Empty)
            event, at = _wake_up(self._ask("first_back"), until)
            items = claim.call(method, *args, event=event, until=at)
        return items[0]

    async def put_async(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """Add an item as `put` does, without blocking the event loop. A cancelled call may or may not have added it."""
        until = _end(block, timeout)
        if await self._actor.put.call_async([item]):
            return
        claim = Claim(self._actor)
        try:
            expect_time(until, Full)
            while not await claim.call_async("put", [item], event=HAS_ROOM, until=until):
                expect_time(until, Full)
        except BaseException as error:
            await claim.roll_back_async(error)
            raise

    async def get_async(self, block: bool = True, timeout: float | None = None) -> Any:
        """Get an item as `get` does, without blocking the event loop. A cancelled call takes no item."""
        until, claim = _end(block, timeout), self._claim_items()
        try:
            items = await claim.call_async("get", 1)
            while not items:
                expect_time(until, Empty)
                event, at = _wake_up(await self._actor.first_back.call_async(), until)
                items = await claim.call_async("get", 1, event=event, until=at)
            return items[0]
        except BaseException as error:
            await claim.roll_back_async(error)
            raise

    def put_nowait(self, item: Any) -> None:
        """`put`, if there is room now."""
        self.put(item, block=False)

    def get_nowait(self) -> Any:
        """`get`, if there is an item now."""
        return self.get(block=False)

    def put_nowait_batch(self, items: Iterable[Any]) -> None:
        """Add all of them, or none.

        Raises:
            Full: there is not so much room.
        """
        if not isinstance(items, Iterable):
            raise TypeError("Argument 'items' must be an Iterable")
        if not self._ask("put", list(items)):
            raise Full

    def get_nowait_batch(self, num_items: int) -> list[Any]:
        """Take so many, or none.

        Raises:
            Empty: there are not so many.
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
        """How many items there are, with those that somebody has by `take`."""
        size: int = self._ask("size")
        return size

    size = __len__ = qsize

    def empty(self) -> bool:
        """Whether there is no item."""
        return self.qsize() == 0

    def full(self) -> bool:
        """Whether there is no room."""
        return 0 < self.maxsize <= self.qsize()

    def shutdown(self, force: bool = False, grace_period_s: int = 5) -> None:
        """`stop`, by the name that it has in Ray. Calls that are under way are over as soon as they come."""
        self.stop()

    def _state(self) -> str:
        return f"items={self._glance('size')}" + (f"/{self.maxsize}" if self.maxsize > 0 else "")


def _wake_up(first_back_s: float, until: float) -> tuple[WaitCall, float]:
    """Return the condition that a consumer waits for, and the time at which it tries again regardless.

    An expiring lease triggers no condition. A consumer that knows of no lease therefore also wakes for the first one.
    """
    if first_back_s == math.inf:
        return HAS_ITEMS_OR_LOANS, until
    return HAS_ITEMS, min(until, time.monotonic() + first_back_s)


def _attempt_limit(max_attempts: Any) -> int:
    if isinstance(max_attempts, bool):
        raise UsageError(f"max_attempts must be an integer >= 1, not {max_attempts!r}")
    return 0 if max_attempts is None else whole(max_attempts, "max_attempts", least=1)


def _describe(error: BaseException) -> str:
    """Return an exception as one line that can be encoded."""
    try:
        return describe(error).encode(errors="backslashreplace").decode()
    except Exception:  # Its __str__ fails.
        return type(error).__name__


def _end(block: bool, timeout: float | None) -> float:
    """When a call gives up."""
    if block and timeout is not None and timeout < 0:
        raise ValueError("'timeout' must be a non-negative number")
    return end_of(timeout if block else 0)


def expect_time(until: float, error: type[Exception]) -> None:
    """Raise an error if a time is over."""
    if time.monotonic() >= until:
        raise error
