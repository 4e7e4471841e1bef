"""A read that changes the state is refused on any call, and one that cannot write is not traced."""

import heapq
import sys
from collections import defaultdict
from dataclasses import dataclass

import pytest

import rayrdma
from rayrdma.replication.executor.writing_lines import find_writing_lines
from rayrdma.replication.serde.calls import pack, unpack
from rayrdma.replication.state_machine.actor_machine import ActorMachine
from rayrdma.testing import SimulatedCluster
from tests.replication.pool_members import LedActor


@dataclass
class Row:
    hits: int = 0

    def touch(self):
        self.hits += 1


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


def test_a_read_that_changes_only_its_own_copies_is_not_traced():
    assert find_writing_lines(Table(), "report") is None


def test_lines_that_are_harmless_or_not_reached_get_no_dry_runs(monkeypatch):
    tried, try_read = [], ActorMachine.try_read
    monkeypatch.setattr(ActorMachine, "try_read", lambda *args: tried.append(args[1]) or try_read(*args))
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
    tried, try_read = [], ActorMachine.try_read
    monkeypatch.setattr(ActorMachine, "try_read", lambda *args: tried.append(args[1]) or try_read(*args))
    with SimulatedCluster():
        index = rayrdma.replicated(Index).remote()
        assert [index.peek(1) for _ in range(31)] == ["a"] * 31
    assert tried.count("peek") == 5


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
