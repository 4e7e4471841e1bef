"""The copy of a state contains what the original does, or the value is refused with its attribute's name."""

import asyncio
import contextvars
import decimal
import gc
import inspect
import io
import os
import random
import sqlite3
import tempfile
import types
import warnings
import weakref
from decimal import Decimal
from multiprocessing.shared_memory import SharedMemory

import numpy as np
import pandas as pd
import pytest

import rayrdma
from rayrdma.framework.core.serde.digest import digest
from rayrdma.framework.core.serde.instance import load_state, pack_initial_state, pack_state
from rayrdma.framework.core.serde.refusals import tolerating_resources
from rayrdma.framework.watch.garbage import Garbage
from rayrdma.framework.watch.leftovers import Leftovers
from rayrdma.testing import SimulatedCluster


class Holder:
    def __init__(self, **attributes):
        vars(self).update(attributes)

    def map_file(self, path):
        self.mapped = np.memmap(path, mode="w+", shape=4)

    def make_directory(self):
        self.directory = tempfile.TemporaryDirectory()

    def names(self):
        return [*vars(self)]


def copied(**attributes):
    return load_state(pack_initial_state(Holder(**attributes)), Holder)


class Measured(np.ndarray):
    unit = "m"


class Dice(random.Random):
    pass


class Table(pd.DataFrame):
    pass


class Tally:
    def __init__(self, name):
        self.name, self.unit = name, None

    def __reduce__(self):
        return Tally, (self.name,)


@pytest.mark.parametrize(
    "create",
    [
        pytest.param(lambda: np.arange(3.0).view(Measured), id="array subclass"),
        pytest.param(lambda: np.ma.array([1, 2], mask=[True, False]), id="masked array"),
        pytest.param(lambda: pd.DataFrame({"x": [1]}), id="frame"),
        pytest.param(lambda: pd.Series([1]), id="series"),
        pytest.param(lambda: Table({"x": [1]}), id="frame subclass"),
        pytest.param(lambda: Dice(1), id="subclass with an inherited __reduce__"),
        pytest.param(lambda: Tally("a"), id="lossy __reduce__"),
    ],
)
def test_an_added_attribute_is_kept(create):
    value = create()
    value.unit = "km"
    copy = copied(value=value).value
    assert (type(copy), copy.unit, str(copy).split(" at ")[0]) == (type(value), "km", str(value).split(" at ")[0])


class Index:
    """Like SortedDict, it offers methods of a private part that its constructor rebuilds."""

    def __init__(self, keys=()):
        self._keys = [*keys]
        self.count = self._keys.count
        self.keys = self._keys
        self.storage = Holder(connection=sqlite3.connect(":memory:"))
        self.storage.connection.close()

    def __reduce__(self):
        return type(self), (tuple(self._keys),)

    def depth(self):
        return np.log(len(self._keys))  # this does not make an attribute called log its own


class CountingIndex(Index):
    def __init__(self, keys=()):
        super().__init__(keys)
        self._hits = 0


def test_what_a_constructor_rebuilds_stays_connected():
    index = CountingIndex([1])
    index._hits = 5
    copy = copied(index=index).index
    copy.keys.append(2)
    assert (copy.count(2), copy._keys, copy._hits) == (1, [1, 2], 5)


class Buffered:
    def __init__(self):
        self.buffer = []
        self.push = self.buffer.append

    def __reduce__(self):
        return Buffered, ()


@pytest.mark.parametrize("items", [[], [1]])
def test_restored_attributes_keep_their_links(items):
    buffered, index = Buffered(), Index()
    buffered.buffer += items
    index.log = buffered.buffer
    copy = copied(buffered=buffered, index=index, log=index.log)
    copy.buffered.push(2)
    assert copy.buffered.buffer == copy.index.log == copy.log == [*items, 2]


class Rows:
    def __init__(self):
        self._rows, self.notes = {"a": []}, []

    def __reduce__(self):
        return type(self), ()


class FirstRow(Rows):
    def __init__(self):
        super().__init__()
        self.first, self.all = self._rows["a"], self._rows.values()


def test_only_what_shares_an_object_with_a_private_attribute_is_rebuilt():
    rows = FirstRow()
    rows.notes.append("kept")
    copy = copied(rows=rows).rows
    copy.first.append(1)
    assert (copy._rows, [*copy.all], copy.notes) == ({"a": [1]}, [[1]], ["kept"])


class Quota:
    def __init__(self):
        self._used = 0

    def __reduce__(self):
        return Quota, ()


@pytest.mark.parametrize("used", [1, {"a": [Holder(n=1)]}, np.ones(2), Decimal(1)])
def test_a_private_attribute_that_has_changed_is_kept(used):
    quota = Quota()
    quota._used = used
    assert digest(copied(quota=quota).quota._used) == digest(used)


def test_a_scripts_class_is_no_library_in_a_worker(monkeypatch):
    monkeypatch.setattr("__main__.__file__", "/lib/site-packages/ray/default_worker.py", raising=False)
    script = {"__name__": "__main__"}
    exec(inspect.getsource(Quota), script)
    quota = script["Quota"]()
    quota._used = 3
    assert copied(quota=quota).quota._used == 3


def test_changed_private_attributes_keep_their_links():
    rows = FirstRow()
    rows.first.append(1)
    copy = copied(rows=rows).rows
    copy.first.append(2)
    assert (copy._rows, [*copy.all]) == ({"a": [1, 2]}, [[1, 2]])


class Tree:
    def __init__(self, branches=()):
        self._branches = [*branches]
        self._parent = self.parent = None
        for branch in branches:
            branch._parent = branch.parent = self

    def __reduce__(self):
        return Tree, (self._branches,)


def test_a_tree_keeps_the_links_that_its_constructors_set():
    tree = copied(tree=Tree([Tree(), Tree([Tree()])])).tree
    assert [(each.parent, each._parent, len(each._branches)) for each in tree._branches] == [
        (tree, tree, 0),
        (tree, tree, 1),
    ]


def test_a_branch_alone_keeps_its_parent():
    branch = Tree([Tree()])._branches[0]
    del branch._parent
    branch = copied(branch=branch).branch
    assert branch.parent._branches == [branch]


class Window:
    def __init__(self):
        self._all = np.zeros(4)
        self._first = self._all[:2]
        self._quota = Quota()

    def __reduce__(self):
        return Window, ()


def test_unchanged_attributes_stay_linked_to_changed_ones():
    window = Window()
    window._all[3] = 1
    window._quota._used = 2
    copy = copied(window=window, quota=window._quota)
    copy.window._first[0] = 5
    assert (copy.window._all.tolist(), copy.window._quota, copy.quota._used) == ([5, 0, 0, 1], copy.quota, 2)


REGISTRY = {}


class Registered:
    def __init__(self):
        self._registry = REGISTRY
        self._used = 0

    def __reduce__(self):
        return Registered, ()


def test_an_unchanged_private_attribute_stays_the_constructors():
    value = Registered()
    value._used = 1
    copy = copied(value=value).value
    assert copy._registry is REGISTRY
    assert copy._used == 1


class Numbers:
    def __init__(self):
        numbers = (number for number in [1])
        self._take = lambda: next(numbers)

    def __reduce__(self):
        return Numbers, ()


def test_a_closure_is_rebuilt():
    assert copied(value=Numbers()).value._take() == 1


class Addressed:
    def __init__(self):
        self._address = id(self)

    def __reduce__(self):
        return Addressed, ()


class Connection:
    def __init__(self):
        self._sent = 0

    def close(self):
        pass

    def __reduce__(self):
        return Connection, ()


class Link:
    def __del__(self):
        pass


class Keeper:
    def __init__(self):
        self.calls, self.connection, self.part = [], Connection(), None

    def act(self, fault=""):
        self.calls.append(fault)
        if fault == "reduce":
            self.connection._sent += 1
        elif fault == "finalize":
            self.part = weakref.finalize(self.connection, int)
        elif fault == "del":
            self.part = Link()

    @rayrdma.by_state
    def note(self):
        self.calls.append("")

    def repair(self):
        self.connection, self.part = Connection(), None

    @rayrdma.read
    def look(self):
        return len(self.calls), self.connection._sent, getattr(self.part, "alive", None)


@pytest.fixture
def unwatched(monkeypatch):
    """Let a call that is not due add a finalizer, as an earlier release did."""
    monkeypatch.setattr(Leftovers, "begin", lambda _: None)
    monkeypatch.setattr(Leftovers, "end", lambda _: "")
    monkeypatch.setattr(Garbage, "has_outlived_call", lambda _: False)  # it relies on `Leftovers.begin`


FAULTS = {"reduce": "__reduce__ omits it", "finalize": "weakref.finalize of a", "del": "Link.__del__ runs"}


def test_a_private_attribute_that_is_tied_to_its_process_is_refused():
    with pytest.raises(rayrdma.UsageError, match=r"Addressed\._address is not copied .*; return it from __reduce__"):
        copied(value=Addressed())


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_checked_call_that_adds_a_finalizer_or_an_omitted_value_is_refused(fault, pool):
    with SimulatedCluster():
        keeper = rayrdma.replicated(Keeper).options(name="keeper", pool=pool).remote()
        for _ in range(2):
            with pytest.raises(rayrdma.UsageError, match=FAULTS[fault]):
                keeper.act(fault)
        assert keeper.look() == (0, 0, None)


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize(("fault", "kept"), [("reduce", (6, 1, None)), ("finalize", (6, 0, True))])
@pytest.mark.usefixtures("unwatched")
def test_no_snapshot_drops_what_an_unchecked_call_has_added(fault, kept, pool):
    with SimulatedCluster() as cluster:
        keeper = rayrdma.replicated(Keeper).options(name="keeper", pool=pool).remote()
        for each in [""] * 5 + [fault]:
            keeper.act(each)
        cluster.advance(600)
        cluster.restart()
        assert keeper.look() == kept
        with pytest.raises(rayrdma.UsageError, match=FAULTS[fault]):
            keeper.act()
        keeper.repair()
        keeper.act()


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_stored_state_with_a_finalizer_takes_writes(pool, unwatched, monkeypatch):
    with SimulatedCluster() as cluster:
        keeper = rayrdma.replicated(Keeper).options(name="keeper", pool=pool).remote()
        for each in [""] * 5 + ["del"]:
            keeper.act(each)
        monkeypatch.undo()
        cluster.restart()
        keeper.act()
        keeper.note()  # the leader checks this call
        keeper.act()
        assert keeper.look()[0] == 9


REQUEST = contextvars.ContextVar("request", default="")


class BusyKeeper(Keeper):
    async def start(self):
        self.release, self.seen = asyncio.Event(), []
        REQUEST.set("first")
        self.task = asyncio.create_task(self.wait())
        self.task.add_done_callback(self.record)

    async def wait(self):
        await self.release.wait()

    def record(self, task):
        self.seen.append(REQUEST.get())

    async def finish(self):
        self.release.set()
        await self.task
        await asyncio.sleep(0)
        return self.seen


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize(
    ("fault", "kept"), [("", (6, 0, None)), ("reduce", (6, 1, None)), ("finalize", (6, 0, True)), ("del", (6, 0, None))]
)
@pytest.mark.usefixtures("unwatched")
def test_no_snapshot_of_a_state_with_tasks_drops_anything(fault, kept):
    with SimulatedCluster() as cluster:
        keeper = rayrdma.replicated(BusyKeeper).options(name="keeper").remote()
        keeper.start()
        for each in [""] * 5 + [fault]:
            keeper.act(each)
        cluster.advance(600)
        cluster.restart()
        assert keeper.look() == kept
        keeper.repair()
        assert keeper.finish() == ["first"]


class Sender:
    def __init__(self):
        self.release, self.calls = asyncio.Event(), 0

    async def act(self, fault=""):
        self.calls += 1
        if fault:
            keeper = Keeper()
            keeper.act(fault)
            self.task = asyncio.create_task(self.wait(keeper))

    async def wait(self, keeper):
        await self.release.wait()
        return keeper.look()

    async def finish(self):
        self.release.set()
        return await self.task


class NewSender(Sender):
    pass


@pytest.mark.filterwarnings("ignore:.*is not copied faithfully")
@pytest.mark.parametrize(
    ("fault", "kept"), [("reduce", (1, 1, None)), ("finalize", (1, 0, True)), ("del", (1, 0, None))]
)
@pytest.mark.usefixtures("unwatched")
def test_no_snapshot_drops_a_part_of_a_tasks_arguments(fault, kept):
    with SimulatedCluster() as cluster:
        sender = rayrdma.replicated(Sender).options(name="sender").remote()
        for each in [""] * 5 + [fault]:
            sender.act(each)
        for _ in range(2):
            cluster.advance(600)
            cluster.restart()
            sender.act()
        if fault != "del":  # each copy has that one too
            with pytest.raises(rayrdma.UsageError, match=f"nothing was upgraded.*{FAULTS[fault]}"):
                sender.upgrade(rayrdma.replicated(NewSender))
        assert sender.finish() == kept


class Slotted:
    __slots__ = ()

    def __init__(self, setting=""):
        self.set(setting)

    def set(self, setting):
        if setting == "seed":
            random.seed(7)
        elif setting:
            decimal.getcontext().prec = 3
        return decimal.getcontext().prec


class AsyncSlotted:
    __slots__ = ()

    async def set(self, setting):
        await asyncio.sleep(0.1)
        return Slotted.set(self, setting)


@pytest.mark.parametrize("setting", ["seed", "decimal context"])
def test_a_setting_without_a_place_is_refused_in_any_call(setting):
    with SimulatedCluster():
        with pytest.raises(rayrdma.UsageError, match=f"cannot keep .*{setting}"):
            rayrdma.replicated(Slotted).remote(setting)
        for cls in [Slotted, AsyncSlotted] if setting == "seed" else [Slotted]:  # a task has its own context
            actor = rayrdma.replicated(cls).remote()
            assert [actor.set("") for _ in range(5)] == [28] * 5
            with pytest.raises(rayrdma.UsageError, match=f"cannot keep .*{setting}"):
                actor.set(setting)
            assert actor.set("") == 28


def test_an_attribute_that_no_copy_can_have_is_refused():
    tally = Tally("a")
    tally.source = Holder(numbers=(number for number in [1]))
    with pytest.raises(rayrdma.UsageError, match=r"^Holder\.value.* cannot be copied"):
        copied(value=tally)


class Transcript(io.StringIO):
    pass


def test_a_finalizer_that_is_inherited_from_a_library_is_accepted():
    assert copied(value=Transcript("text")).value.getvalue() == "text"


def test_a_hard_mask_stays_hard():
    masked = copied(masked=np.ma.array([1, 2], mask=[True, False], hard_mask=True)).masked
    masked[:] = 5
    assert masked.tolist() == [None, 5]


def test_a_view_stays_linked_to_its_dict():
    table = {"a": 1}
    copy = copied(table=table, views=[types.MappingProxyType(table), table.keys(), table.values(), table.items()])
    copy.table["b"] = 2
    assert [[*view] for view in copy.views] == [["a", "b"], ["a", "b"], [1, 2], [("a", 1), ("b", 2)]]


class Scratch:
    def __init__(self, path):
        self.path = path

    def __del__(self):
        self.close()

    def close(self):
        if self.path:
            os.remove(self.path)


def test_what_is_tied_to_something_outside_is_refused(tmp_path):
    shared = SharedMemory(create=True, size=8)
    directory = tempfile.TemporaryDirectory()
    with directory:
        refused = {
            "on a file": np.memmap(tmp_path / "file", mode="w+", shape=4)[1:],
            "on shared memory": np.ndarray(8, "u1", shared.buf),
            "TemporaryDirectory deletes its files": directory,
            "__del__ deletes a file": Scratch(None),
            "writable memoryview": memoryview(bytearray(4)),
        }
        for cause, value in refused.items():
            with pytest.raises(rayrdma.UsageError, match=rf"^Holder\.value.* cannot be copied .*{cause}.*; store "):
                copied(value=value)
    del refused, value
    shared.unlink()


@pytest.mark.parametrize("mode", ["r", "c"])
def test_a_map_that_writes_nothing_is_copied(tmp_path, mode):
    (tmp_path / "file").write_bytes(b"ab")
    assert copied(value=np.memmap(tmp_path / "file", mode=mode)).value.tolist() == [97, 98]


@pytest.mark.filterwarnings("ignore:Implicitly cleaning up:ResourceWarning")
@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_call_that_leaves_such_a_value_is_rolled_back(tmp_path, pool):
    with SimulatedCluster() as cluster:
        holder = rayrdma.replicated(Holder).options(name="holder", pool=pool).remote(kept=1)
        with pytest.raises(rayrdma.UsageError, match=r"Holder\.mapped cannot be copied"):
            holder.map_file(str(tmp_path / "file"))
        with pytest.raises(rayrdma.UsageError, match=r"Holder\.directory\._finalizer cannot be copied"):
            holder.make_directory()
        cluster.restart()
        assert holder.names() == ["kept"]
    del cluster, holder
    gc.collect()  # the discarded directory warns when it is collected, which must not happen in a later test


def test_a_restore_only_warns_of_a_map_that_a_stored_call_has_opened(tmp_path):
    holder = Holder()
    holder.map_file(tmp_path / "file")
    with tolerating_resources(), warnings.catch_warnings(record=True, action="always") as caught:
        assert load_state(pack_state(holder), Holder).mapped.tolist() == [0] * 4
    assert str(caught[0].message).startswith("Holder.mapped is not copied faithfully")


SCRATCH = np.zeros(100_000)


class Packed:
    def __init__(self, number, size):
        self.number, self.size = number, size

    def __getstate__(self):
        SCRATCH[:] = self.number
        return SCRATCH[: self.size]

    def __setstate__(self, array):
        self.number, self.size = array[0], len(array)


@pytest.mark.parametrize("size", [3, 100_000])
def test_states_that_are_views_of_one_scratch_array_stay_apart(size):
    copy = load_state(pack_state(Holder(parts=[Packed(number, size) for number in range(3)])), Holder)
    assert [part.number for part in copy.parts] == [0, 1, 2]
