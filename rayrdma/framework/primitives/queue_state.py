"""`Items`, the replicated state of a `Queue`: its waiting items, its loans and its dead letters."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

from rayrdma.framework.api.decorator import read
from rayrdma.framework.core.state_machine.context import lease_seconds_left, now
from rayrdma.framework.primitives.base import (
    UNKNOWN_LEASE_S,
)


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
