"""A stored actor whose workflows wait is opened with another Python, another level of -O, or another library.

The actor runs in the simulation. Its storage is then copied to a real directory, and opened by real processes.
"""

import json
import os
import subprocess
import sys

import pytest

from tests.versions import OTHER_PYTHON

pytestmark = [pytest.mark.slow, pytest.mark.live]

LIBRARY = """
__version__ = "1.0"

async def patiently(event):
    await event.wait()
"""
SHOP = '''
import asyncio, enum, patience, rayrdma

Stage = enum.Enum("Stage", "NEW PAID")

def check(amount):
    assert amount > 0

@rayrdma.replicated(replicas=1, max_concurrency=10)
class Shop:
    def __init__(self):
        self.money, self.stage, self.tasks = 0, Stage.NEW, []
        self.approved, self.inbox, self.lock = asyncio.Event(), asyncio.Queue(), asyncio.Lock()

    def begin(self, how):
        self.tasks.append(asyncio.create_task(self.order(how)))

    async def order(self, how):
        """Charge, and wait for the approval."""
        await asyncio.sleep(5)  # until all have begun: Python 3.11's wait_for uses up the number of a task
        self.money += 100
        if how == "wait_for":
            await asyncio.wait_for(self.approved.wait(), 1e9)
        elif how == "wait":
            await asyncio.wait([asyncio.create_task(self.approved.wait())])
        elif how == "Queue.get":
            await self.inbox.get()
        elif how == "TaskGroup":
            async with asyncio.TaskGroup() as group:
                group.create_task(self.approved.wait())
        else:
            async with self.lock:
                await patience.patiently(self.approved)
        return how

    def pay(self, amount):
        check(amount)
        self.money, self.stage = self.money + amount, Stage.PAID
        return self.stage

    def remind(self):
        rayrdma.send(self.pay, lambda: 1, after=1e8)

    @rayrdma.by_state
    def export(self):
        pass

    async def approve(self):
        self.approved.set(), self.inbox.put_nowait(1)
        results = await asyncio.gather(*self.tasks, return_exceptions=True)
        async with self.lock:
            return self.money, [each if type(each) is str else type(each).__name__ for each in results]
'''
SIMULATE = """
import contextlib, sys, rayrdma, shop
from rayrdma.framework.persistence import backups
from rayrdma.testing.world.world import World

def read(storage):  # a backup's file would be on the simulated disk
    return backups._stand_alone_backup(storage, "shop", None)

def write(storage, backup):
    backups._write_new_epoch(backups.actor_path_of(storage, "shop"), backup.about, backup)
"""
STORE = f"""{SIMULATE}
with World(0, 1, []) as world:
    actor = shop.Shop.options(name="shop", storage_path=world.disk.path).remote()
    for how in "wait_for", "wait", "Queue.get", "TaskGroup", "library":
        actor.begin(how)
    world.kernel.sleep(10)
    for method in sys.argv[1:]:
        getattr(actor, method)()
    actor.pay(7)
    with contextlib.suppress(AssertionError):
        actor.pay(-2)
    backup = read(world.disk.path)
write("storage", backup)
"""
FINISH = f"""{SIMULATE}
path = backups.actor_path_of("storage", "shop")
backups._write_new_epoch(path, backups.read_description(path))  # a restore's replay, in a real subprocess
backup = read("storage")
with World(0, 1, []) as world:
    write(world.disk.path, backup)
    print(rayrdma.get_actor("shop", storage_path=world.disk.path).approve())
"""
FINISHED = ["wait_for", "wait", "Queue.get", "TaskGroup", "library"]


@pytest.fixture
def python(tmp_path):
    """A function that runs this Python, or another one, in a directory with the shop and an installed library."""
    (packages := tmp_path / "site-packages").mkdir()
    (packages / "patience.py").write_text(LIBRARY)
    (tmp_path / "shop.py").write_text(SHOP)
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(packages), os.environ.get("PYTHONPATH", "")])}

    def run(*arguments, executable=sys.executable, exit_code=0):
        done = subprocess.run([executable, *arguments], cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert done.returncode == exit_code, done.stderr
        return done

    return run


def refusal(python):
    (stored,) = json.loads(python("-m", "rayrdma", "ls", "storage", "--check", "--json", exit_code=69).stdout)
    return stored["trouble"]


def drop_and_finish(python):
    report = python("-m", "rayrdma", "drop-coroutines", "shop", "--storage-path", "storage").stderr
    assert "dropped the background task order (5 times)" in report
    assert python("-c", FINISH).stdout.strip() == str((507, ["CancelledError"] * 5))


@pytest.mark.parametrize(("before", "after", "money"), [((), ("-O",), 507), (("-O",), (), 505)])
def test_calls_are_replayed_with_their_own_level_of_optimization(python, before, after, money):
    python(*before, "-c", STORE, "export")
    assert python(*after, "-c", FINISH).stdout.strip() == str((money, FINISHED))


def test_a_refusal_names_the_library_and_a_command_that_works(python, tmp_path):
    python("-c", STORE, "export")
    (tmp_path / "site-packages/patience.py").write_text(LIBRARY.replace("1.0", "2.0") + "    return 1\n")
    assert refusal(python).endswith(
        "waited in patiently, whose code differs here and needs patience 1.0; use the version that stored it, "
        "or give up the waiting calls and tasks with `rayrdma drop-coroutines shop`"
    )
    drop_and_finish(python)


@pytest.mark.versions
@pytest.mark.parametrize("methods", [(), ("export",), ("approve", "remind", "export")])
def test_another_python_runs_no_stored_bytecode_unless_it_is_its_own(python, methods):
    other = os.environ.get(OTHER_PYTHON, sys.executable)
    python("-c", STORE, *methods, executable=other)
    name = python("--version", executable=other).stdout.strip()
    if not methods or name.startswith("Python {}.{}.".format(*sys.version_info)):
        assert python("-c", FINISH).stdout.strip() == str((507, FINISHED))
        return
    assert name in (message := refusal(python))
    if methods == ("export",):
        drop_and_finish(python)
    else:
        assert "a pending call or message has the bytecode" in message
