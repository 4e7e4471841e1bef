"""Workflows that wait in each of asyncio's ways, and a program that carries their frames to another interpreter.

Run ``python -m tests.framework.core.coroutines.frames.waits`` with one of these:

    store FILE     store each workflow, and how it ends without a restore
    continue FILE  check that each ends in the same way here
    drop FILE      check that each is refused here, and can be dropped

The program also runs under -O, so it has no assert statements.
"""

import asyncio
import enum
import ipaddress
import pickle
import sys
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress
from pathlib import Path

from rayrdma.framework.code.cross_version import forbid_pickled_code
from rayrdma.framework.core.consensus.interface import NO_STATE
from rayrdma.framework.core.coroutines.dropping import DroppingMachine
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.coroutines.restoring import FramesRefused, RestoringMachine
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.earlier.early_pickles import EARLY_PICKLES, imitate
from tests.framework.core.coroutines.driver import Driven

ENDINGS = "success", "timeout", "cancellation"
Stage = enum.StrEnum("Stage", "NEW PAID")
Right = enum.IntFlag("Right", "READ WRITE RUN")
DIGESTED = [Stage.PAID, *map(Right, (0, 1, 6, 7, 8, 9)), ipaddress.ip_address("2001:db8::1")]
"""Values that patch releases pickle differently."""


class Workflows:
    def __init__(self):
        self.log = []
        self.tasks = []
        self.event = asyncio.Event()
        self.queue = asyncio.Queue(1)
        self.lock = asyncio.Lock()
        self.condition = asyncio.Condition()
        self.semaphore = asyncio.Semaphore(1)
        self.barrier = asyncio.Barrier(3)

    async def start(self, way):
        self.tasks = [asyncio.create_task(self.run(way)) for _ in range(2)]

    async def run(self, way):
        """A docstring and an assert statement make the code depend on -O."""
        await asyncio.sleep(1)
        self.log.append("charged")
        try:
            async with asyncio.timeout(200):
                result = await getattr(self, way)()
            assert self.log
        except (Exception, asyncio.CancelledError) as error:
            result = type(error).__name__
        self.log.append(result)

    async def approve(self):
        self.event.set()
        async with self.condition:
            self.condition.notify_all()
        if self.barrier.n_waiting:
            await self.barrier.wait()

    def cancel(self):
        for task in self.tasks:
            task.cancel()

    async def feed(self):
        await self.event.wait()
        await self.queue.put(1)

    async def drain(self):
        await self.event.wait()
        with suppress(asyncio.QueueEmpty):
            while self.queue.get_nowait():
                self.queue.task_done()
                await asyncio.sleep(0)

    def child(self):
        return asyncio.create_task(self.event.wait())

    async def in_sleep(self):
        return await asyncio.sleep(20, "slept")

    async def in_wait_for(self):
        return await asyncio.wait_for(self.event.wait(), 100)

    async def in_timeout(self):
        async with asyncio.timeout(50) as timeout:
            await self.event.wait()
            timeout.reschedule(None)

    async def in_wait(self):
        return [*map(len, await asyncio.wait([self.child(), self.child()], timeout=100))]

    async def in_gather(self):
        return await asyncio.gather(self.event.wait(), asyncio.sleep(0, 5), self.child())

    async def in_as_completed(self):
        return [await each for each in asyncio.as_completed([self.child(), self.child()], timeout=100)]

    async def in_shield(self):
        return await asyncio.shield(self.event.wait())

    async def in_group_body(self):
        async with asyncio.TaskGroup() as group:
            group.create_task(self.event.wait())
            await self.event.wait()

    async def in_group_exit(self):
        async with asyncio.TaskGroup() as group:
            task = group.create_task(self.in_wait_for())
        return task.result()

    async def in_queue_get(self):
        self.tasks.append(asyncio.create_task(self.feed()))
        return await self.queue.get()

    async def in_queue_put_and_join(self):
        self.tasks.append(asyncio.create_task(self.drain()))
        await self.queue.put(1)
        await self.queue.join()

    async def in_lock(self):
        async with self.lock:
            return await self.event.wait()

    async def in_condition(self):
        async with self.condition:
            return await self.condition.wait_for(self.event.is_set)

    async def in_semaphore(self):
        async with self.semaphore:
            return await self.event.wait()

    async def in_barrier(self):
        return await self.barrier.wait()

    @contextmanager
    def logged(self):
        try:
            yield
        finally:
            self.log.append("left")

    @asynccontextmanager
    async def locked(self):
        async with self.lock:
            yield
            await self.event.wait()

    async def in_context_body(self):
        with self.logged(), suppress(KeyError):
            async with self.locked():
                return await self.event.wait()

    async def in_context_exit(self):
        async with self.locked():
            pass

    async def in_exit_stack(self):
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.semaphore)
            stack.push_async_callback(asyncio.sleep, 1)
            return await self.event.wait()


WAYS = [name for name in vars(Workflows) if name.startswith("in_")]


def started(way, cls=Workflows):
    actor = Driven(cls)
    actor.call("start", way)
    actor.sleep(2)
    return actor


def with_frames(actor):
    """Give an actor a base from its frames. Trying an ordinary base first would take most of this program's time."""
    actor.machine._adopt(actor.machine._capture_frames())
    return actor


def waiting(way, cls=Workflows):
    """Return an actor whose base has the frames of two workflows."""
    return with_frames(started(way, cls))


def restored(snapshot, machine_class, cls=Workflows):
    """Return an actor that continues from the snapshot of a result of `waiting`."""
    actor = Driven(cls)
    actor.sleep(2)
    actor.machine.close()
    actor.machine = machine_class(None, lambda: False, actor.versions.__getitem__, NO_STATE)
    actor.machine.restore(snapshot)
    return actor


def finish(actor, ending):
    with closing(actor.machine):
        if ending != "timeout":
            actor.call("approve" if ending == "success" else "cancel")
        actor.sleep(300)
        return [*actor.value.log], actor.table.failures, actor.machine.digest()


def expect(what, found, expected):
    if found != expected:
        raise AssertionError(f"{what}: {found} instead of {expected}")


def store(way):
    with closing(waiting(way).machine) as machine:
        return machine.snapshot(), {ending: finish(started(way), ending) for ending in ENDINGS}


def check_continues(way, snapshot, ends):
    for ending in ENDINGS:
        actor = restored(snapshot, RestoringMachine)
        with_frames(actor).restore()  # this Python can store the mixed frames again
        expect(f"{way}, {ending}", finish(actor, ending), ends[ending])


def check_drops(way, snapshot, ends):
    with suppress(FramesRefused):
        expect(way, restored(snapshot, RestoringMachine), "a refusal")
    actor = restored(snapshot, DroppingMachine)
    with closing(actor.machine) as machine:
        expect(way, machine.drop_coroutines(actor.moment())[0], "dropped the background task run (2 times)")
        actor = restored(machine.snapshot(), CoroutineMachine)
    state = actor.value
    expect(way, (state.log[:2], actor.machine.scheduler.loop.is_idle), (["charged"] * 2, True))
    expect(way, (state.lock.locked(), state.semaphore._value, state.barrier.n_waiting), (False, 1, 0))
    state.log.clear()
    actor.call("start", way)
    actor.sleep(2)
    expect(f"{way}, again", finish(actor, "success")[0], ends["success"][0])


def main(action, file):
    if action == "store":
        Path(file).write_bytes(pickle.dumps((EARLY_PICKLES, digest(DIGESTED), {way: store(way) for way in WAYS})))
        return
    if action == "drop":
        forbid_pickled_code(None)
    early_pickles, stored_digest, ways = pickle.loads(Path(file).read_bytes())
    imitate(early_pickles)
    expect("the digest", digest(DIGESTED), stored_digest)
    for way, stored in ways.items():
        {"continue": check_continues, "drop": check_drops}[action](way, *stored)


if __name__ == "__main__":
    from tests.framework.core.coroutines.frames import waits  # a class of __main__ would be pickled by value

    waits.main(*sys.argv[1:])
