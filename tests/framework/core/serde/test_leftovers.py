"""What copies of a state would not keep is refused on any call, and no snapshot drops it from a task's variables."""

import asyncio
import functools
import gc
import logging
import tempfile
import weakref

import pytest
import ray

import rayrdma
from rayrdma.framework.core.coroutines.machine_bases import BaseLayer
from rayrdma.framework.watch import leftovers
from rayrdma.testing import SimulatedCluster

pytestmark = pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
SECRET = "top-secret-value"
_cable_cache = {}


class Part:
    pass


class Link:
    def __del__(self):
        pass


class Cable(Link):
    def __init__(self):
        self.length = 1


class Plug:
    __slots__ = ("pins",)

    def __init__(self):
        self.pins = 2

    def __del__(self):
        pass


class Connection:
    def __init__(self):
        self._sent = 0

    def close(self):
        pass

    def __reduce__(self):
        return Connection, ()


def work():
    pass


logging.getLogger("collecting").addFilter(lambda _: gc.collect() < 0)


def collect_unwatched():
    """Collect garbage as any allocation may, without the call that the hook would flag."""
    logging.getLogger("collecting").warning("now")


def with_key(value):
    return {"runtime_env": {"env_vars": {"API_KEY": value[::-1]}}}


@functools.cache
def cached_part():
    weakref.finalize(part := Part(), int)
    return part


class Keeper:
    def __init__(self, finalizes=False):
        self.calls, self.part, self.task, self.kind = 0, Part(), ray.remote(work), Cable
        self.slotted = Plug
        if finalizes:
            weakref.finalize(self.part, int)

    def act(self, how="", given=None):
        self.calls += 1
        if how == "finalize":
            weakref.finalize(self.part, int)
        elif how == "finalize self":
            weakref.finalize(self, int)
        elif how == "del":
            self.part = Link()
        elif how == "collect":
            collect_unwatched()
            self.part = Link()
        elif how == "swap":
            self.kind = self.kind()
        elif how == "swap after another":
            _, self.kind = Cable(), self.kind()
        elif how == "swap with slots":
            self.slotted = self.slotted()
        elif how == "cached":
            _cable_cache[0] = Cable()
            Plug()
        elif how == "argument":
            self.part = given
        elif how == "options":
            self.task = self.task.options(**with_key(SECRET))
        elif how == "decorator":
            self.task = ray.remote(**with_key(SECRET))(work)
        elif how == "temporary":
            weakref.finalize(Part(), int)
            Link()
            cached_part()
            self.task.options(**with_key(SECRET))
        elif how == "directory":
            tempfile.TemporaryDirectory().cleanup()
        return self.calls


FAULTS = {
    **dict.fromkeys(("finalize", "finalize self"), "weakref.finalize of a"),
    **dict.fromkeys(("del", "argument"), r"Link\.__del__ runs"),
    **dict.fromkeys(("options", "decorator"), "env_vars have API_KEY"),
}


@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("how", FAULTS)
def test_a_call_that_is_not_due_is_refused(how, pool):
    with SimulatedCluster():
        keeper = rayrdma.replicated(Keeper).options(name="keeper", pool=pool).remote()
        for _ in range(5):
            keeper.act()
        for _ in range(2):
            with pytest.raises(rayrdma.UsageError, match=FAULTS[how]):
                keeper.act(how, Link() if how == "argument" else None)
        assert keeper.act() == 6


@pytest.mark.parametrize("how", ["del", "collect", "swap"])
def test_the_loss_of_other_references_to_its_class_does_not_hide_an_instance(how):
    with SimulatedCluster():
        keeper = rayrdma.replicated(replicas=1)(Keeper).remote()
        cycle = [Link] * 100
        cycle.append(cycle)
        for _ in range(5):
            keeper.act()
        del cycle
        with pytest.raises(rayrdma.UsageError, match=r"__del__ runs"):
            keeper.act(how)


@pytest.mark.parametrize("how", ["swap", "swap after another", "swap with slots"])
def test_objects_that_earlier_calls_have_cached_do_not_hide_an_instance(how):
    with SimulatedCluster():
        keeper = rayrdma.replicated(replicas=1)(Keeper).remote()
        for _ in range(5):
            keeper.act("cached")
        with pytest.raises(rayrdma.UsageError, match=r"__del__ runs"):
            keeper.act(how)


def test_a_constructor_cannot_register_a_finalizer():
    with (
        SimulatedCluster(),
        pytest.raises(rayrdma.UsageError, match=r"__init__ registers a weakref\.finalize"),
    ):
        rayrdma.replicated(Keeper).remote(True)


def test_temporary_objects_are_allowed_and_cause_no_searches(monkeypatch):
    searches = []
    monkeypatch.setattr(leftovers, "portable_pieces", searches.append)
    with SimulatedCluster():
        keeper = rayrdma.replicated(Keeper).remote()
        for calls in range(1, 64):
            assert keeper.act("temporary") == calls
        assert len(searches) < 12
        assert keeper.act("directory") == 64


class Sender:
    def __init__(self):
        self.wake, self.rounds = asyncio.Queue(), 0

    async def start(self, how):
        self.task = asyncio.create_task(self.send(how))

    async def send(self, how):
        connection = Connection()
        task = ray.remote(**with_key(SECRET))(work) if how == "credential" else None
        while await self.wake.get():
            connection._sent += 1
        return connection._sent, task is None

    async def poke(self, again=True):
        self.wake.put_nowait(again)
        return None if again else await self.task


class NewSender(Sender):
    async def send(self, how):
        pass


@pytest.mark.parametrize("how", ["omitted", "credential"])
def test_no_snapshot_or_upgrade_drops_a_part_of_a_tasks_variable_or_stores_a_credential(how, monkeypatch):
    bases, find = [], BaseLayer._find_base
    monkeypatch.setattr(BaseLayer, "_find_base", lambda *args, **kw: bases.append(find(*args, **kw)) or bases[-1])
    pokes = 3 if how == "omitted" else 0
    with SimulatedCluster() as cluster:
        sender = rayrdma.replicated(Sender).options(name="sender").remote()
        sender.start(how)
        for _ in range(pokes):
            sender.poke()
        for _ in range(2):
            cluster.advance(600)
            cluster.restart()
        with pytest.raises(rayrdma.UsageError, match=r"nothing was upgraded.* in the variable"):
            sender.upgrade(rayrdma.replicated(NewSender), let_finish=True)
        assert sender.poke(False) == (pokes, how == "omitted")
    assert not any(SECRET[::-1].encode() in getattr(base, "state", b"") for base in bases)


class Lease:
    def __init__(self):
        self.rounds = 0

    def __del__(self):
        pass


class Leasing(Sender):
    async def send(self, how):
        lease = Lease()
        while await self.wake.get():
            lease.rounds += 1
        return lease.rounds


class Holding(Sender):
    async def send(self, how):
        _lease, rounds = Lease(), 0
        while await self.wake.get():
            rounds += 1
        return rounds


class Finalizing(Sender):
    async def send(self, how):
        part, rounds = Part(), 0
        weakref.finalize(part, int)
        while await self.wake.get():
            rounds += 1
        return rounds


class HoldingInList(Sender):
    async def send(self, how):
        _leases, rounds = {"held": [Lease()]}, 0
        while await self.wake.get():
            rounds += 1
        return rounds


class FinalizingInPart(Sender):
    async def send(self, how):
        whole, rounds = Part(), 0
        whole.parts = (Part(),)
        weakref.finalize(whole.parts[0], int)
        while await self.wake.get():
            rounds += 1
        return rounds


@pytest.mark.parametrize("kind", [Leasing, Holding, Finalizing, HoldingInList, FinalizingInPart])
def test_no_upgrade_copies_or_drops_a_tasks_variable_that_has_a_finalizer(kind):
    with SimulatedCluster() as cluster:
        sender = rayrdma.replicated(kind).options(name="sender").remote()
        sender.start("")
        sender.poke()
        with pytest.raises(rayrdma.UsageError, match=r"Lease\.__del__ would run for each copy|finalize of a Part"):
            sender.upgrade(rayrdma.replicated(NewSender), let_finish=True)
        cluster.advance(600)
        cluster.restart()
        assert sender.poke(False) == 1
