"""A queue, whose items outlive all processes, and come back from those that die with one."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
import uuid
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar, Unpack

from ray.util.queue import Empty, Full

from rayrdma.actors.objects.log_client import packed, result, returned
from rayrdma.actors.objects.ready_made import Options, ReadyMade, end_of, expect_lease, until_true
from rayrdma.actors.objects.replicated import Handle, read
from rayrdma.model.errors import whole
from rayrdma.replication.machine import expect_no_step, is_inside, now
from rayrdma.replication.waits import WaitCall


class Items:
    """The state of `Queue`."""

    def __init__(self, most: int) -> None:
        self.most = most
        self.items: deque[Any] = deque()
        self.lent: dict[str, tuple[Any, float]] = {}  # by their holders: an item, and until when

    def put(self, items: list[Any]) -> bool:
        """Take all of them, if there is room: whether there was."""
        if 0 < self.most < self.size() + len(items):
            return False
        self.items.extend(items)
        return True

    def push(self, item: Any) -> None:
        """Take the item of a message, also beyond the most: its sender can not wait for room."""
        self.items.append(item)

    def get(self, count: int) -> list[Any]:
        """Give so many, or none if there are not so many."""
        self._take_back()
        return [self.items.popleft() for _ in range(count if count <= len(self.items) else 0)]

    def give_back(self, items: list[Any]) -> None:
        """Put those first that nobody wants who took them."""
        self.items.extendleft(reversed(items))

    def lend(self, holder: str, seconds: float) -> list[Any]:
        """Give one, if there is any, which comes back if its holder does not say in time that it lives."""
        self._take_back()
        if not self.items:
            return []
        self.lent[holder] = self.items.popleft(), now() + seconds
        return [self.lent[holder][0]]

    def renew(self, holder: str, seconds: float) -> bool:
        """Lend it for so long from now on: whether it still was."""
        self._take_back()
        if holder in self.lent:
            self.lent[holder] = self.lent[holder][0], now() + seconds
        return holder in self.lent

    def done(self, holder: str, well: bool) -> bool:
        """End a loan: whether there still was one. The item comes back if it was not done well."""
        self._take_back()
        if holder not in self.lent:
            return False
        item, _ = self.lent.pop(holder)
        if not well:
            self.items.appendleft(item)
        return True

    def first_back(self) -> float:
        """Seconds until one comes back, if no holder gives a sign of life."""
        return min((until for _, until in self.lent.values()), default=math.inf) - now()

    def _held_until(self) -> float:
        return max((until for _, until in self.lent.values()), default=0.0)

    def _take_back(self) -> None:
        late = [holder for holder, (_, until) in self.lent.items() if until <= now()]
        self.items.extendleft(self.lent.pop(holder)[0] for holder in reversed(late))

    @read
    def has_items(self) -> bool:
        """Whether there is one to get."""
        return bool(self.items)

    @read
    def has_room(self) -> bool:
        """Whether there is room for one more."""
        return not 0 < self.most <= self.size()

    @read
    def size(self) -> int:
        """How many there are, with those that are lent."""
        return len(self.items) + len(self.lent)


HAS_ITEMS, HAS_ROOM = until_true("has_items"), until_true("has_room")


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
        done = self._ask("put", [item])
        while not done:
            expect_time(until, Full)
            done = self._call_when(HAS_ROOM, until, "put", [item])

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        """Take the first item; wait up to ``timeout`` seconds for one, or for ever.

        Raises:
            Empty: there is none.
        """
        until = _end(block, timeout)
        items = self._take(1)
        while not items:
            items = self._take(1, self._next_item(until))
        return items[0]

    @contextlib.contextmanager
    def take(self, block: bool = True, timeout: float | None = None, lease: float = 10.0) -> Iterator[Any]:
        """Take the first item for a ``with`` block, at whose end it is done: ``with jobs.take() as job: ...``.

        If the block raises, the item is the first one again; so it is if this process dies, ``lease`` seconds later.

        Raises:
            Empty: there is none.
            RuntimeError: at the end of the block: this process gave no sign of life for so long that the item was taken
                back, and another one may have it.
        """
        expect_no_step("use a lease, which belongs to a process")
        expect_lease(lease)
        until, holder = _end(block, timeout), uuid.uuid4().hex
        items = self._ask("lend", holder, lease)
        while not items:
            items = self._call_when(HAS_ITEMS, self._next_item(until), "lend", holder, lease)
        renewals, well = self._hold(holder, lease), False
        try:
            yield items[0]
            well = True
        finally:
            renewals.end(holder)
            held = self._ask("done", holder, well)
        if not held:
            raise RuntimeError(f"the item was taken back, {lease:g} s after the last sign of life of this process")

    def _next_item(self, until: float) -> float:
        """When to look for an item, though none was put."""
        expect_time(until, Empty)
        back: float = self._ask("first_back")
        return min(until, time.monotonic() + back)

    def _take(self, count: int, at: float | None = None) -> list[Any]:
        """Take so many, or none; if a time is given, as soon as there is an item, or else then.

        Who is interrupted gives back what the log had given him.
        """
        if is_inside() or self._actor._info.callers is None:
            return self._ask("get", count) if at is None else self._call_when(HAS_ITEMS, at, "get", count)  # type: ignore[no-any-return]

        def take(home: Handle) -> list[Any]:
            info = home._info
            assert info.callers is not None
            with info.callers.one() as caller:
                event, until = (None, 0.0) if at is None else (info.addressed(HAS_ITEMS), self._sooner(at))
                try:
                    return result(caller.command("get" + info.address, packed((count,), {}), None, event, until))  # type: ignore[no-any-return]
                except KeyboardInterrupt:
                    if items := returned(caller.settle()):
                        self._ask("give_back", items)
                    raise

        return self._actor._anywhere(take)

    async def put_async(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        """`put`, for code that awaits. If that is cancelled just then, the item may be there or not."""
        until = _end(block, timeout)
        done = await self._actor.put.call_async([item])
        while not done:
            expect_time(until, Full)
            done = await self._call_when_async(HAS_ROOM, until, "put", [item])

    async def get_async(self, block: bool = True, timeout: float | None = None) -> Any:
        """`get`, for code that awaits. Who cancels it takes nothing."""
        until = _end(block, timeout)
        items = await self._take_async()
        while not items:
            expect_time(until, Empty)
            at = min(until, time.monotonic() + await self._actor.first_back.call_async())
            items = await self._call_when_async(HAS_ITEMS, at, "get", 1, undo="give_back")
        return items[0]

    async def _take_async(self) -> list[Any]:
        taking, cancelled = asyncio.ensure_future(self._actor.get.call_async(1)), None
        while not taking.done():  # however often this is cancelled: else the item would be lost
            try:
                await asyncio.shield(taking)
            except asyncio.CancelledError as error:
                cancelled = error
        items: list[Any] = taking.result()
        if cancelled is None:
            return items
        if items:
            await self._actor.give_back.call_async(items)
        raise cancelled

    async def _call_when_async(self, event: WaitCall, until: float, method: str, *args: Any, undo: str = "") -> Any:
        """`_call_when`, for code that awaits."""

        async def call(home: Handle, again: bool) -> Any:
            info, at = home._info, self._sooner(until)
            if info.callers is None:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if at == math.inf else at - time.monotonic()):
                        await info.wait_in_loop(event)
                return await (self._take_async() if undo else getattr(self._actor, method).call_async(*args))
            called, undone = method + info.address, undo and undo + info.address
            with info.callers.one_in_loop() as waiter:
                return result(await waiter.command(called, packed(args, {}), info.addressed(event), at, undone))

        return await self._actor._anywhere_in_loop(call)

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
        items = self._take(num_items)
        if len(items) < num_items:
            raise Empty
        return items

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


def _end(block: bool, timeout: float | None) -> float:
    """When a call gives up."""
    if block and timeout is not None and timeout < 0:
        raise ValueError("'timeout' must be a non-negative number")
    return end_of(timeout if block else 0)


def expect_time(until: float, error: type[Exception]) -> None:
    """Raise an error if a time is over."""
    if time.monotonic() >= until:
        raise error
