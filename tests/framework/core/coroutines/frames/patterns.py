"""Methods that wait in ways that a second run from their first line cannot reproduce."""

import asyncio
import contextlib
import contextvars

REQUEST = contextvars.ContextVar("request")


class Base:
    def _label(self, value):
        return f"base {value}"


class Desk(Base):
    def __init__(self):
        self.pending, self.jobs, self.notes = [], {}, []
        self.lock, self.barrier, self.queue = asyncio.Lock(), asyncio.Barrier(2), asyncio.Queue(1)

    def _outside(self):
        self.pending.append(asyncio.get_running_loop().create_future())
        return self.pending[-1]

    def _label(self, value):
        return f"derived {value}"

    def answer(self, number):
        if self.pending and not (future := self.pending.pop(number % len(self.pending))).done():
            future.set_result(number)

    async def takes_a_ticket(self, number):
        ticket = len(self.jobs)
        self.jobs[ticket] = record = {}
        record["result"] = await self._outside()
        return ticket, self.jobs[ticket] is record

    async def holds_a_lock(self, number):
        async with self.lock:
            before = len(self.jobs)
            await asyncio.sleep(2)
            return len(self.jobs) - before

    async def meets(self, number):
        return await self.barrier.wait()

    async def puts(self, number):
        await self.queue.put(number)

    async def takes(self, number):
        return await asyncio.wait_for(self.queue.get(), 3)

    async def fans_out(self, number):
        return await asyncio.gather(*map(self.takes_a_ticket, range(2)), asyncio.shield(self._outside()))

    async def races(self, number):
        tasks = [asyncio.create_task(self.takes_a_ticket(each)) for each in range(2)]
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return len(done), [await each for each in asyncio.as_completed(tasks)]

    async def groups(self, number):
        async with asyncio.timeout(4), asyncio.TaskGroup() as group:
            tasks = [group.create_task(self.cleans_up(each)) for each in range(2)]
        return len(tasks)

    async def loops(self, number):
        nothing, flag, total = None, True, 0
        for index, value in enumerate(each * 2 for each in (1, 2)):
            total += index + value * await self._outside()
        return (super()._label(await self._outside()), total) if nothing is None and flag else "wrong"

    async def cleans_up(self, number):
        try:
            await self._outside()
            raise KeyError(number) from OSError("the cause")
        except KeyError as error:
            await asyncio.sleep(1)
            self.notes.append(str(error.__cause__))
            raise
        finally:
            await asyncio.sleep(1)
            self.notes.append((number, asyncio.current_task().cancelling()))

    async def _pages(self):
        try:
            while True:
                yield await self._outside()
        finally:
            await asyncio.sleep(1)
            self.notes.append("closed")

    @contextlib.asynccontextmanager
    async def _section(self, number):
        await asyncio.sleep(1)
        try:
            yield number
        finally:
            await asyncio.sleep(1)
            self.notes.append(-number)

    async def streams(self, number):
        async with self._section(number) as base:
            async for page in self._pages():
                return base // (page % 2)

    async def shares_a_cell(self, number):
        total = 0
        REQUEST.set(number)

        async def add():
            nonlocal total
            value = await self._outside()
            total += value + REQUEST.get()

        await asyncio.gather(add(), add())
        return total

    async def yields(self, number):
        for _ in range(300):
            await asyncio.sleep(0)
        asyncio.get_running_loop().call_later(1, self.notes.append, number)
