"""Rule D6: an eviction repeats nothing that has reached outside the actor."""

import asyncio
import contextlib
import hashlib
import os

import pytest
from msgspec import msgpack

import rayrdma
from rayrdma.framework.core.consensus.interface import TICK
from rayrdma.framework.core.coroutines.endless import is_endless
from rayrdma.framework.core.coroutines.image import read_image
from rayrdma.framework.core.coroutines.protocol import Tick
from rayrdma.model.regions import ENCODE
from tests.framework.core.coroutines.driver import Driven
from tests.framework.core.coroutines.test_machine import upgrade

pytestmark = pytest.mark.versions


class Shop:
    """Each workflow waits for `proceed` where it can be copied, and then becomes a blocker."""

    def __init__(self):
        self.may_proceed = asyncio.Event()
        self.blocked = 0

    def start(self, name):
        self.task = asyncio.create_task(getattr(self, name)())

    def proceed(self):
        self.may_proceed.set()

    def charge(self):
        pass

    async def join(self):
        await self.task

    async def block(self):
        await self.may_proceed.wait()
        self.blocked += 1
        uncopyable = hashlib.sha256()
        await asyncio.Event().wait()
        return uncopyable

    async def send(self, delay=0):
        await asyncio.sleep(delay)
        rayrdma.send(self.charge)

    async def spawn(self):
        self.child = asyncio.create_task(self.send(1))

    async def sends(self):
        rayrdma.send(self.charge)
        await self.block()

    async def sends_after_a_sleep(self):
        await self.send(1)
        await self.block()

    async def has_an_effect(self):
        os.listdir("/")
        await self.block()

    async def has_a_child_that_sent(self):
        await asyncio.gather(self.send())
        await self.block()

    async def has_a_waiting_child_that_sent(self):
        await asyncio.gather(self.sends())

    async def has_a_grandchild_that_sent(self):
        await asyncio.create_task(self.spawn())
        await self.block()

    async def has_a_child_that_will_send(self):
        self.child = asyncio.create_task(self.send(5))
        await self.block()

    async def sends_in_its_cleanup(self):
        try:
            await self.block()
        finally:
            rayrdma.send(self.charge)

    async def sends_in_a_retry_loop(self):
        while True:
            with contextlib.suppress(OSError):
                return await self.sends()

    async def has_harmless_children(self):
        await asyncio.gather(asyncio.sleep(1))
        await asyncio.gather(self.block(), asyncio.sleep(100))

    async def is_periodic(self):
        while True:
            await self.sends()

    async def is_periodic_with_a_slow_cleanup(self):
        try:
            while True:
                await self.sends()
        finally:
            await self.block()


def started(name):
    actor = Driven(Shop, versions={b"new": Shop})
    actor.call("start", name)
    actor.sleep(2)
    return actor


def evict(actor):
    """Let the workflow become a blocker, and evict it. Return whether it was restarted."""
    actor.call("proceed")
    assert actor.blockers()
    actor.machine.force_base(actor.moment(), "of a test")
    assert not actor.blockers()
    actor.restore()
    actor.sleep(10)
    is_restarted = actor.value.blocked > 1
    assert actor.value.task.done() != is_restarted
    return is_restarted


@pytest.mark.sampled
@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(
    "name",
    [
        *("sends", "has_an_effect", "has_a_child_that_sent", "has_a_waiting_child_that_sent"),
        *("has_a_grandchild_that_sent", "has_a_child_that_will_send", "sends_in_its_cleanup", "sends_in_a_retry_loop"),
    ],
)
def test_a_task_that_has_acted_fails_visibly(name, is_restored):
    actor = started(name)
    ticket = actor.start("join")
    if is_restored:
        assert not actor.blockers()
        actor.restore()
    assert not evict(actor)
    assert actor.machine.outbox.pending_count == (name != "has_an_effect")
    assert actor.table.failures[-1].startswith(f"the background task {name} was cancelled")
    with pytest.raises(rayrdma.CallCancelled, match=f"task {name} was cancelled, because of a test; the variable unc"):
        actor.result(ticket)
    assert actor.table.restarts == type(actor.table.restarts)()


@pytest.mark.parametrize("name", ["block", "has_harmless_children", "is_periodic", "is_periodic_with_a_slow_cleanup"])
def test_a_harmless_or_periodic_task_is_restarted(name):
    assert evict(started(name))


@pytest.mark.parametrize(
    ("name", "has_frames", "is_restarted"),
    [
        ("block", False, True),
        ("sends", False, False),
        ("has_harmless_children", True, True),
        ("sends_after_a_sleep", True, False),
    ],
)
def test_both_forms_of_snapshot_know_what_a_task_has_done(name, has_frames, is_restarted):
    actor = started(name)
    assert not actor.blockers()
    assert actor.machine.image().loop.has_frames == has_frames
    actor.restore()
    assert evict(actor) == is_restarted


@pytest.mark.parametrize(("name", "is_restarted"), [("block", True), ("sends", False)])
def test_an_upgrade_keeps_what_a_task_has_done(name, is_restarted):
    actor = started(name)
    upgrade(actor)
    assert evict(actor) == is_restarted


@pytest.mark.parametrize(("name", "is_restarted"), [("has_harmless_children", False), ("is_periodic", True)])
def test_a_task_from_a_snapshot_of_an_earlier_release_may_have_acted(name, is_restarted):
    actor = started(name)
    assert not actor.blockers()
    image = msgpack.decode(ENCODE(actor.machine.image()))
    _, (_, call_table, *_), *_ = image
    del call_table[8:]
    actor.machine.install(read_image(ENCODE(image)))
    assert evict(actor) == is_restarted


def test_a_restart_that_an_earlier_release_has_logged_replays_as_it_ran():
    actor = started("sends")
    fields = msgpack.decode(ENCODE(Tick(restart=[actor.value.task.number])))
    actor.call(TICK, ENCODE(fields[:9]))
    actor.sleep(1)
    assert actor.machine.outbox.pending_count == 2


ENDLESS = [
    "while True: await wait()",
    "while True:\n for _ in 1, 2: await wait()",
    "while True:\n assert wait\n await wait()",
    "with nullcontext():\n while True: await wait()",
    "while True:\n async with nullcontext(): await wait()",
    "while True:\n try:\n  if await wait(): raise KeyError\n except Exception: pass",
    "while True:\n try: await wait()\n except asyncio.CancelledError: break",
    "try:\n while True: await wait()\nexcept asyncio.CancelledError: pass\nfinally: str()",
]
FINITE = [
    "await wait()",
    "await wait()\nwhile True: await wait()",
    "while wait: await wait()",
    "while True:\n if await wait(): break",
    "while True:\n try: await wait()\n except TimeoutError: return",
    "for _ in 1, 2: await wait()\nraise KeyError",
    "async for _ in (await wait() for _ in 'ab'): pass",
]


@pytest.mark.parametrize("body", ENDLESS + FINITE)
def test_which_loops_are_endless(body):
    namespace = {"asyncio": asyncio, "nullcontext": contextlib.nullcontext, "wait": lambda: asyncio.sleep(0)}
    exec("async def task():\n " + body.replace("\n", "\n "), namespace)
    with contextlib.closing(namespace["task"]()) as coroutine:
        assert not is_endless(coroutine)
        coroutine.send(None)
        assert is_endless(coroutine) == (body in ENDLESS)
