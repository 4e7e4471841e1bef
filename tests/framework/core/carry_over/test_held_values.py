"""What ordinary code holds across an await is carried into a new version, and so is what a task has done (rule D6)."""

from pathlib import Path

import cloudpickle
import pytest

from rayrdma.framework.core.serde.state import dump_with_code
from tests.framework.core.coroutines.frames import held_values
from tests.framework.core.coroutines.frames.test_held_values import EXPECTED, finish

pytestmark = pytest.mark.versions

SHOP = """
import asyncio, collections, contextvars, hashlib, itertools, rayrdma

USER = contextvars.ContextVar("user", default="old")

class Shop:
    def __init__(self):
        self.items = collections.OrderedDict(a=1, b=2, c=3)
        self.attempts = 0

    async def loops(self):
        pairs = itertools.pairwise(reversed(self.items.values()))
        return [await asyncio.sleep(1, each) for each in zip(pairs, collections.deque("xy"))]

    async def greets(self):
        self.task = asyncio.current_task()
        token = USER.set("ann")
        await asyncio.sleep(1)
        return USER.get(), USER.reset(token), USER.get()

    def start(self, sends):
        self.task = asyncio.create_task(self.blocks(sends))

    def charge(self):
        pass

    async def blocks(self, sends):
        if sends:
            rayrdma.send(self.charge)
        await asyncio.sleep(1)
        await asyncio.sleep(100, hashlib.sha256())

    # decorator
    async def flaky(self):
        self.attempts += await asyncio.sleep(1, 1)
        assert self.attempts == 3
        return self.attempts
"""


@pytest.fixture(autouse=True)
def ship_classes_as_an_actor_does(monkeypatch):
    monkeypatch.setattr(cloudpickle, "dumps", dump_with_code)


def add_method(actor):
    actor.upgrade(("class Shop:", f"class Shop:\n    def added_{actor.seed}(self): pass"))


@pytest.mark.slow
@pytest.mark.parametrize("method", EXPECTED)
def test_an_upgrade_at_every_wait_changes_no_result(deploy, method):
    actor = deploy(Path(held_values.__file__).read_text().replace("class Holder:", "class Shop:"))
    assert finish(actor, actor.start(method), add_method) == EXPECTED[method]


@pytest.mark.sampled
def test_a_loop_continues(deploy):
    actor = deploy(SHOP)
    assert finish(actor, actor.start("loops"), add_method) == [((3, 2), "x"), ((2, 1), "y")]


@pytest.mark.slow
def test_a_variable_keeps_its_value_and_gets_its_new_default(deploy):
    actor = deploy(SHOP)
    ticket = actor.start("greets")
    actor.upgrade(('"old"', '"new"'))
    assert finish(actor, ticket) == ("ann", None, "new")


@pytest.mark.sampled
def test_tenacity_continues_its_attempts(deploy):
    pytest.importorskip("tenacity")
    actor = deploy("import tenacity" + SHOP.replace("# decorator", "@tenacity.retry(wait=tenacity.wait_fixed(1))"))
    assert finish(actor, actor.start("flaky"), add_method) == 3


@pytest.mark.sampled
@pytest.mark.parametrize("sends", [False, True])
def test_only_a_task_that_has_not_acted_is_restarted_afterwards(deploy, sends):
    actor = deploy(SHOP)
    actor.call("start", sends)
    add_method(actor)
    actor.sleep(2)
    actor.machine.force_base(actor.moment(), "of a test")
    assert ("was cancelled" if sends else "was restarted") in actor.table.failures[0]
