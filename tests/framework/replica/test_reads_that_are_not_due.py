"""A read that changes the state is refused on any call, and one that cannot write is not traced."""

import heapq
import random
import sys
import threading
import weakref
from collections import UserDict, defaultdict
from dataclasses import dataclass
from types import MethodDescriptorType

import numpy as np
import pytest

import rayrdma
from rayrdma.framework.core.read_only.writing_lines import find_writing_lines
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.testing import SimulatedCluster
from tests.framework.core.pool_members import LedActor


@dataclass
class Row:
    hits: int = 0

    def touch(self):
        self.hits += 1

    def raise_to(self, hits):
        self.hits = max(self.hits, hits)


class Table:
    def __init__(self):
        self.n, self.seen, self.heap, self.rows = 0, {""}, [1, 2], {"a": Row()}
        self.groups = defaultdict(list, {"": []})

    def _row(self, key):
        return self.rows[key]

    @rayrdma.read
    def rarely(self, how):
        if how == "attribute":
            self.n += 1
        elif how == "item":
            self.rows[how.upper()] = Row()
        elif how == "alias":
            row = self.rows.get("a")
            row.hits = 7
        elif how == "loop":
            for _, each in self.rows.items():
                each.hits += 1
        elif how == "helper":
            self._row("a").hits = 7
        elif how == "record":
            self.rows["a"].touch()
        elif how == "function":
            heapq.heappop(self.heap)
        elif how == "in place":
            heap = self.heap
            heap += [3]

    @rayrdma.read
    def remember(self, key):
        self.seen.add(key)

    @rayrdma.read
    def group(self, key):
        return self.groups[key]

    @rayrdma.read
    def cleaning_up(self, how):
        if how:
            try:
                self.n += 1
            finally:
                self.heap.clear()

    @rayrdma.read
    def report(self):
        rows = sorted(self.rows)
        rows.reverse()
        copied, sliced, result = self.heap.copy(), self.heap[:], {}
        copied.pop()
        sliced.pop()
        for key, row in self.rows.items():
            result[key] = row.hits
        return result

    @rayrdma.read
    def total(self):
        total = self.n
        total += 1
        return total

    @rayrdma.read
    def state(self):
        return vars(self)


BRANCHES = "attribute", "item", "alias", "loop", "helper", "record", "function", "in place"


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_change_is_refused_on_a_call_that_is_not_due(pool):
    with SimulatedCluster():
        table = rayrdma.replicated(Table).options(name="table", pool=pool).remote()
        for method, how in [*(("rarely", each) for each in BRANCHES), *((each, "x") for each in OTHERS)]:
            for _ in range(5):
                getattr(table, method)("")
            with pytest.raises(rayrdma.UsageError, match=f"{method} is read-only but changes"):
                getattr(table, method)(how)
            assert table.state() == vars(Table()), (method, how)


OTHERS = "remember", "group", "cleaning_up"


class Shop:
    def __init__(self):
        self.stock = {"": defaultdict(int, {"": 0}), "oslo": {"cellar": defaultdict(int)}}
        self.ids, self.tags, self.row, self.rows = {"": 0}, {"": {""}}, Row(), {}
        self.sums, self.generator, self.named = np.zeros(2), random.Random(1), UserDict({"": 0})

    def _tags(self):
        return self.tags[""]

    def _row(self):
        return self.row

    @rayrdma.read
    def nested(self, key):
        return self.stock["oslo"]["cellar"][key] if key else 0

    @rayrdma.read
    def nested_or_default(self, key):
        return self.stock["oslo"].get("cellar" if key else "attic", defaultdict(int))[key]

    @rayrdma.read
    def nested_variable_or_default(self, key):
        table = self.stock["oslo"].get("cellar" if key else "attic", defaultdict(int))
        return table[key]

    @rayrdma.read
    def nested_by_helper(self, key):
        return count(self.stock[""], key) if key else count(defaultdict(int), key)

    @rayrdma.read
    def by_helper(self, key):
        return number(self.ids, key)

    @rayrdma.read
    def by_shared_helper(self, key):
        if key:
            return number(self.ids, key)
        return number({}, key)

    @rayrdma.read
    def by_record(self, key):
        self.row.raise_to(len(key))

    @rayrdma.read
    def of_result(self, key):
        self._tags().add(key)

    @rayrdma.read
    def of_variable(self, key):
        row = self._row() or Row()
        row.hits = len(key)

    @rayrdma.read
    def of_library(self, key):
        return self.named.setdefault(key, 0)

    @rayrdma.read
    def library_method(self, key):
        if key:
            return self.generator.random()

    @rayrdma.read
    def library_after_own_writes(self, key):
        names, groups = list(self.ids), defaultdict(list)
        names.sort()
        for name in names:
            groups[name].append(name)
        if key:
            return self.generator.random()

    @rayrdma.read
    def library_function(self, key):
        if key:
            np.copyto(
                src=1,
                dst=self.sums,
            )

    @rayrdma.read
    def summary(self, key):
        groups = defaultdict(list)
        groups[key].append(number({}, key))
        counts = defaultdict(int)
        counts[self.generator] += 1
        tags = sorted(self.tags)
        tags.reverse()
        return float(np.mean(self.sums)), len(groups)

    @rayrdma.read
    def state(self):
        return repr(vars(self) | {"generator": self.generator.getstate()})


def number(ids, key):
    return ids.setdefault(key, len(ids))


def count(table, key):
    return table[key]


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_change_is_refused_although_the_first_calls_changed_nothing(pool):
    methods = [name for name in vars(Shop) if name.startswith(("nested", "by_", "of_", "library_"))]
    with SimulatedCluster():
        shop = rayrdma.replicated(Shop).options(name="shop", pool=pool).remote()
        before = shop.state()
        for method in methods:
            for _ in range(5):
                getattr(shop, method)("")
            with pytest.raises(rayrdma.UsageError, match=f"{method} is read-only but changes"):
                getattr(shop, method)("x")
        assert shop.state() == before


@pytest.mark.parametrize(("kind", "method", "args"), [(Table, "report", ()), (Shop, "summary", ("x",))])
def test_a_read_that_changes_only_its_own_objects_gets_one_more_dry_run_and_is_then_not_traced(
    monkeypatch, kind, method, args
):
    tried, sessions = spy_on_dry_runs(monkeypatch), LedActor(kind).sessions
    for _ in range(31):
        unpack(sessions.read(method, pack(args)))
    assert len(tried) == 5 + 1
    assert not sessions._read_checks.lines[method].untrusted


@pytest.mark.parametrize("pool", [None, "pool"])
def test_a_change_is_refused_in_a_class_that_is_shipped_by_value(pool):
    class Counter:
        count = 0

        @rayrdma.read
        def get(self, adds):
            if adds:
                self.count += 1

    with SimulatedCluster():
        counter = rayrdma.replicated(Counter).options(name="counter", pool=pool).remote()
        for _ in range(5):
            counter.get(False)
        with pytest.raises(rayrdma.UsageError, match="get is read-only but changes"):
            counter.get(True)


class Caching(Table):
    def __init__(self):
        self.cache = {}
        super().__init__()

    def __getstate__(self):
        return vars(self) | {"cache": {}}

    @rayrdma.read
    def cached(self, key):
        self.cache[key] = key


def test_a_cache_that_is_not_stored_is_neither_checked_nor_blamed(monkeypatch):
    tried, sessions = spy_on_dry_runs(monkeypatch), LedActor(Caching).sessions
    for key in range(31):
        unpack(sessions.read("cached", pack((key,))))
    assert len(tried) == 5 + 1
    with pytest.raises(rayrdma.UsageError, match=r"changes Caching\.seen"):
        unpack(sessions.read("remember", pack(("x",))))


def test_a_miss_outside_a_read_restores_defaultdict():
    sessions = LedActor(Shop).sessions
    for _ in range(3):
        sessions.read("nested", pack(("",)))
    assert defaultdict(int)["key"] == 0
    assert type(vars(defaultdict)["__missing__"]) is MethodDescriptorType


def spy_on_dry_runs(monkeypatch):
    tried, try_read = [], ActorMachine.try_read
    monkeypatch.setattr(ActorMachine, "try_read", lambda *args: tried.append(args[1]) or try_read(*args))
    return tried


def test_lines_that_are_harmless_or_not_reached_get_no_dry_runs(monkeypatch):
    tried = spy_on_dry_runs(monkeypatch)
    with SimulatedCluster():
        table = rayrdma.replicated(Table).remote()
        for _ in range(31):
            assert (table.total(), table.rarely(""), table.group("")) == (1, None, [])
    assert [tried.count(each) for each in ("total", "rarely", "group")] == [6, 5, 5]


class Index:
    def __init__(self):
        self.rows, self.is_busy = {1: "a"}, False

    def get(self, key):
        try:
            return self.rows[key]
        finally:
            self.is_busy = False

    def add(self, key):
        self.rows[key] = ""

    update = add

    @rayrdma.read
    def distinct(self):
        seen = set()
        result = {}
        seen.add(1)
        result.update(a=1)
        return len(seen), result

    @rayrdma.read
    def peek(self, key, adds=False):
        if adds:
            self.add(key)
        return self.rows.get(key)


def test_a_method_of_a_local_container_is_not_taken_for_the_actors():
    assert find_writing_lines(Index(), "distinct") is None


def test_a_finally_block_that_is_not_reached_causes_no_dry_runs(monkeypatch):
    tried = spy_on_dry_runs(monkeypatch)
    with SimulatedCluster():
        index = rayrdma.replicated(Index).remote()
        assert [index.peek(1) for _ in range(31)] == ["a"] * 31
    assert tried.count("peek") == 5 + 1  # the actor has a method with the name of ``dict.get``


def test_a_debugger_sees_a_read_that_is_not_due():
    entered, outer = [], sys.gettrace()
    with SimulatedCluster():
        index = rayrdma.replicated(Index).remote()
        for _ in range(4):
            index.peek(1)
        sys.settrace(lambda frame, *_: entered.append(frame.f_code.co_name))
        try:
            index.peek(1)
            assert "peek" in entered
            with pytest.raises(rayrdma.UsageError, match="peek is read-only but changes"):
                index.peek(2, adds=True)
        finally:
            sys.settrace(outer)


def test_a_read_is_stopped_on_a_thread_that_gets_signals():
    sessions = LedActor(Table).sessions
    for _ in range(4):
        sessions.read("rarely", pack(("not",)))
    with pytest.raises(rayrdma.UsageError, match="is read-only but changes"):
        unpack(sessions.read("rarely", pack(("attribute",))))


index_cache = {}
library = {"__name__": "library", "defaultdict": defaultdict}
LIBRARY = """
def index(text, known={}):
    if text not in known:
        known[text] = defaultdict(list)
        for word in text.split():
            known[text][word[0]].append(word)
    return known[text]

def empty(text, known={}):
    return known.setdefault(text, {})
"""
exec(compile(LIBRARY, np.__file__, "exec"), library)


def words_in(known, text, numbers):
    if text not in known:
        known[text] = {}
        for word in text.split():
            known[text][word[0]] = [word] * int(np.min(numbers))
    return known[text]


class Words(Caching):
    @rayrdma.read
    def by_attribute(self, text):
        if text not in self.cache:
            self.cache[text] = index = defaultdict(list)
            for word in text.split():
                index[word[0]].append(word)
        return dict(self.cache[text])

    @rayrdma.read
    def after_caching(self, key):
        self.cache[key] = key
        if key == "line":
            self.n += 1
        return self.groups[key] if key == "miss" else None

    @rayrdma.read
    def by_default(self, text):
        if text not in index_cache:
            index_cache[text] = index = defaultdict(list)
            for word in text.split():
                index[word[0]].append(word)
        return dict(index_cache[text])

    @rayrdma.read
    def by_branch(self, text):
        if text not in index_cache:
            index = index_cache.setdefault(text, {})
            for word in text.split():
                if word.startswith("a"):
                    index["a"] = [word]
                else:
                    index[word[0]] = [word]
        return index_cache[text]

    @rayrdma.read
    def by_variable(self, text):
        index = library["empty"](text)
        if not index:
            for word in text.split():
                index[word[0]] = [word]
                if word == "axe":
                    np.min(self.heap)
        return index

    @rayrdma.read
    def by_helper(self, text):
        return words_in(index_cache, text, self.heap)

    @rayrdma.read
    def by_library(self, text):
        return dict(library["index"](text)) if text.strip() else {}

    @rayrdma.read
    def by_import(self, texts):
        if texts:
            import registering

            return registering.names[texts[0]]


@pytest.mark.parametrize("method", [name for name in vars(Words) if name.startswith("by_") and name != "by_import"])
def test_no_read_is_stopped_while_it_fills_a_cache(method):
    index_cache.clear()
    sessions = LedActor(Words).sessions
    for text in "", "", " ", "", "ant", "axe bee", "cat":
        assert unpack(sessions.read(method, pack((text,)))) == {word[0]: [word] for word in text.split()}


@pytest.mark.parametrize("key", ["line", "miss"])
def test_a_change_is_refused_after_a_write_to_a_cache(key):
    sessions = LedActor(Words).sessions
    for _ in range(4):
        sessions.read("after_caching", pack(("",)))
    with pytest.raises(rayrdma.UsageError, match="is read-only but changes"):
        unpack(sessions.read("after_caching", pack((key,))))
    assert (sessions.machine.value.n, sessions.machine.value.groups) == (0, {"": []})


def test_no_read_is_stopped_while_it_imports_a_module(tmp_path, monkeypatch):
    source = "import collections, sys\nsys.imports += 1\nnames = collections.defaultdict(int)\nnames['a'] += 1"
    (tmp_path / "registering.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "imports", 0, raising=False)
    sessions = LedActor(Words).sessions
    assert [unpack(sessions.read("by_import", pack((texts,)))) for texts in ("", "", "a")] == [None, None, 1]
    del sys.modules["registering"]
    assert sys.imports == 1


class Guarded:
    def __init__(self):
        self.words = ["ant", "axe"]

    def __getstate__(self):
        waits.extend(["deadlock"] * guard.locked())
        return vars(self)

    @rayrdma.read
    def initials(self):
        with guard:
            counts = defaultdict(int)
            for word in self.words:
                counts[word[0]] += 1
            return dict(counts)


guard, waits = threading.Lock(), []


def test_the_state_is_not_pickled_inside_a_read_that_fills_its_own_table():
    sessions = LedActor(Guarded).sessions
    assert [unpack(sessions.read("initials", pack(()))) for _ in range(7)] == [{"a": 2}] * 7
    assert not waits


def test_the_trap_outlives_its_removal():
    # Until a change of the class is complete, other threads find the trap in a cache that holds no reference.
    sessions = LedActor(Shop).sessions
    for _ in range(3):
        sessions.read("nested", pack(("",)))
    trap = weakref.ref(vars(defaultdict)["__missing__"])
    assert defaultdict(int)["key"] == 0
    assert trap() is not None
