"""A protocol whose processes share a Python variable is refused by name."""

import bisect
import builtins
import collections
import dataclasses
import enum
import functools
import heapq
import io
import itertools
import logging
import marshal
import math
import operator
import os
import pathlib
import pickle
import pprint
import queue
import random
import re
import sqlite3
import subprocess
import sys
import threading
import types
from copy import deepcopy
from heapq import heappush as push

import networkx
import numpy as np
import pandas as pd
import pytest

from rayrdma import Experiment, Protocol, Record, ScalingConfig, Value, explore
from rayrdma.model import shared_state, write_traps
from rayrdma.model.errors import ProtocolError
from rayrdma.model.shared_state import SharedState, shared_state_of
from tests.model import hand  # noqa: F401  a module that is first imported in a run has its own test

pytestmark = pytest.mark.filterwarnings("ignore:Pickle, copy, and deepcopy support will be removed from itertools")
SEEN = {"inner": []}
TOTAL = 0
TABLE = {"v0": [1, 2]}
LOG = logging.getLogger(__name__)


class Helper:
    made = 0

    def __init__(self):
        self.items = set()


def count_globally():
    global TOTAL
    TOTAL += 1


def remember(value, seen=[]):  # noqa: B006
    seen.append(value)


@functools.cache
def lookup(value):
    return TABLE.get(value)


@dataclasses.dataclass(slots=True)
class Slotted:
    heard: dict
    total: int = 0


@dataclasses.dataclass(frozen=True)
class Config:
    @functools.cached_property
    def quorum(self):
        return 2

    @functools.cached_property
    def members(self):
        return [0, 1, 2]


@functools.lru_cache(maxsize=8, typed=True)
def registry(name, *, size=0):
    return {}


SLOTTED, CONFIG, WRAPPED, GRAPH, PENDING = Slotted({}), Config(), collections.UserDict(), networkx.path_graph(3), []


BOUND, Role = functools.partial(remember, seen=[]), enum.Enum("Role", {"LEADER": []})


def import_and_change(value):
    from tests.model.hand import HandProcess

    HandProcess.marked = value


def set_on_math(value):
    math.shared = value


class Base(Protocol):
    name = "mine"
    needs_memories = elects = False
    heard = {}  # noqa: RUF012
    helper = Helper()
    ballots = itertools.count()
    votes = np.zeros(3)

    async def propose(self, value):
        self.act(value)
        self.process.decide("v0")


SHARING = {
    "the class attribute Base.heard": lambda self, value: self.heard.update({self.process.id: value}),
    "the class attribute Base.helper": lambda self, value: self.helper.items.add(value),
    "the class attribute Base.ballots": lambda self, value: next(self.ballots),
    "the class attribute Base.votes": lambda self, value: np.add.at(self.votes, 0, 1),
    "the class attribute Mine.leader": lambda self, value: setattr(type(self), "leader", value),
    "the class attribute Helper.made": lambda self, value: setattr(Helper, "made", Helper.made + 1),
    "the global SEEN": lambda self, value: SEEN["inner"].append(value),
    "the global BOUND": lambda self, value: BOUND(value),
    "the global Role": lambda self, value: Role.LEADER.value.append(value),
    "the global TOTAL": lambda self, value: count_globally(),
    "a default argument of remember": lambda self, value: remember(value),
    "the global SLOTTED": lambda self, value: SLOTTED.heard.update({0: value}),
    "the global WRAPPED": lambda self, value: WRAPPED.update({0: value}),
    "the global GRAPH": lambda self, value: GRAPH.add_edge(0, 2),
    r"the global CONFIG \(its attribute members\)": lambda self, value: CONFIG.members.append(3),
    "the cached result of registry": lambda self, value: registry("a", size=1).setdefault(0, value),
    "an attribute of the function remember": lambda self, value: vars(remember).update(last=value),
    "the class attribute HandProcess.marked": lambda self, value: import_and_change(value),
    "the attribute math.shared": lambda self, value: set_on_math(value),
    r"the attribute math.p0": lambda self, value: setattr(math, f"p{self.process.id}", value),
    "the attribute numpy.shared": lambda self, value: setattr(np, "shared", value),
    "the attribute posixpath.shared": lambda self, value: setattr(os.path, "shared", value),
    "the attribute builtins.shared": lambda self, value: setattr(builtins, "shared", value),
    "the class attribute Protocol.shared": lambda self, value: setattr(Protocol, "shared", value),
    "the class attribute Record.shared": lambda self, value: setattr(Record, "shared", value),
}


@pytest.mark.parametrize("name", SHARING)
def test_a_shared_variable_is_refused_by_name_every_time(name):
    vars(CONFIG).clear()  # another test may have filled its cached properties
    mine = type("Mine", (Base,), {"act": SHARING[name], "__module__": __name__})
    for start in (Experiment(mine).run, functools.partial(explore, mine, 5), Experiment(mine).run):
        with pytest.raises(ProtocolError, match=f"mine changes {name}, which its processes would share"):
            start()


LARGE = {number: [number] for number in range(1000)}


def test_a_search_notices_a_change_of_a_large_table_and_restores_it():
    class Mine(Base):
        def act(self, value):
            LARGE[500].append(value)

    with pytest.raises(ProtocolError, match="changes the global LARGE"):
        explore(Mine, 5)
    assert {number: [number] for number in range(1000)} == LARGE


def test_a_change_that_a_process_undoes_later_is_refused():
    class Tidy(Base):
        async def propose(self, value):
            PENDING.append(value)
            await self.process.sleep(1)
            PENDING.remove(value)
            self.process.decide("v0")

    for start in (Experiment(Tidy).run, functools.partial(explore, Tidy, 5)):
        with pytest.raises(ProtocolError, match="changes the global PENDING"):
            start()


@dataclasses.dataclass
class Site:
    weight: int


@functools.cache
def board(name):
    return []


FLAG, ROWS, QUEUE, LOCAL = False, [[number] for number in range(1000)], queue.Queue(), threading.local()
SITES, SETS = [Site(number) for number in range(1000)], collections.defaultdict(set, dict.fromkeys(range(999), 0))
SIMPLE_QUEUE, LOCK, FROZEN = queue.SimpleQueue(), threading.Lock(), types.MappingProxyType({"inner": []})


def set_flag(value):
    global FLAG
    FLAG = value


def set_weight(weight):
    site = SITES[700]
    site.weight = weight


UNDONE = {
    "PENDING": (lambda: PENDING.append(1), lambda: PENDING.pop()),
    "FLAG": (lambda: set_flag(True), lambda: set_flag(False)),
    "Helper.made": (lambda: setattr(Helper, "made", 1), lambda: setattr(Helper, "made", 0)),
    "LARGE": (lambda: LARGE[700].append(1), lambda: LARGE[700].pop()),
    "ROWS": (lambda: heapq.heappush(ROWS[700], 999), lambda: ROWS[700].pop()),
    "SETS": (lambda: SETS[-1], lambda: SETS.pop(-1)),
    "SITES": (lambda: set_weight(0), lambda: set_weight(WEIGHT)),
    "board": (lambda: board("a").append(1), lambda: board("a").pop()),
    "QUEUE": (lambda: QUEUE.put(1), lambda: QUEUE.get()),
    "SIMPLE_QUEUE": (lambda: SIMPLE_QUEUE.put(1), lambda: SIMPLE_QUEUE.get()),
    "LOCAL": (lambda: setattr(LOCAL, "first", 1), lambda: delattr(LOCAL, "first")),
    "math.shared": (lambda: set_on_math(1), lambda: delattr(math, "shared")),
    "LOCK": (lambda: LOCK.acquire(blocking=False), lambda: LOCK.release()),
    "FROZEN": (lambda: FROZEN["inner"].append(1), lambda: FROZEN["inner"].pop()),
}
WEIGHT = SITES[700].weight


@pytest.mark.parametrize("name", UNDONE)
def test_a_late_change_that_is_undone_at_the_next_event_is_refused(name):
    change, undo = UNDONE[name]

    class Late(Base):
        async def propose(self, value):
            for _ in range(200):
                await self.process.sleep(1)
            if self.process.id < 2:
                (undo if self.process.id else change)()
            self.process.decide("v0")

    with pytest.raises(ProtocolError, match=f"changes the [a-z ]+ {name}"):
        Experiment(Late).run()


@pytest.mark.parametrize("owner", [math, builtins, Protocol])
def test_a_container_that_was_put_on_a_library_before_the_run_is_watched(owner, monkeypatch):
    class Mine(Base):
        def act(self, value):
            board = getattr(self, "planted", None)
            if board is None:
                board = math.planted if self.on_math else planted  # noqa: F821
            board.append(value)

    monkeypatch.setattr(owner, "planted", [], raising=False)
    Mine.on_math = owner is math
    with pytest.raises(ProtocolError, match=rf"changes the attribute {owner.__name__}\.planted"):
        Experiment(Mine).run()


def replace_file(path):
    path.with_suffix(".new").write_text("a")
    path.with_suffix(".new").replace(path)


FILE_USES = {
    "writes": lambda path: path.write_text("a"),
    "appends": lambda path: open(path, "a").close(),
    "replaces": replace_file,
    "reads": lambda path: path.read_text(),
    "updates": lambda path: open(path, "r+").close(),
    "nothing": lambda path: None,
}


@pytest.mark.parametrize(
    ("first", "others", "is_refused"),
    [
        ("writes", "reads", True),
        ("replaces", "reads", True),
        ("reads", "appends", True),
        ("updates", "updates", True),
        ("appends", "appends", False),
        ("writes", "writes", False),
        ("reads", "reads", False),
        ("updates", "nothing", False),
    ],
)
def test_a_file_that_one_process_writes_and_another_reads_is_refused(first, others, is_refused, tmp_path):
    (path := tmp_path / "board").write_text("a")

    class Mine(Base):
        def act(self, value):
            FILE_USES[others if self.process.id else first](path)

    class Constructs(Mine):
        def __init__(self, process):
            super().__init__(process)
            Mine.act(self, None)

        def act(self, value):
            pass

    for start in Experiment(Mine).run, functools.partial(explore, Mine, 5), Experiment(Constructs).run:
        if is_refused:
            with pytest.raises(ProtocolError, match=f"changes the file {path}, which .* share; give each process"):
                start()
        else:
            assert start().exit_code == 0


def test_a_protocol_that_cannot_open_files_installs_no_audit_hook():
    script = (
        "import rayrdma; from rayrdma.model import shared_files\n"
        "for each in 'paxos', 'examples/own_protocol.py:CompareAndSwap': rayrdma.Experiment(each).run()\n"
        "assert not shared_files._listeners"
    )
    subprocess.run([sys.executable, "-c", script], check=True, cwd=pathlib.Path(__file__).parents[2])


APPEND = list.append
WRITES = {
    "append": (lambda n: [*range(n)], lambda t: t.append(0), lambda t: t.pop()),
    "equal item": (lambda n: [*range(n)], lambda t: t.__setitem__(1, True), lambda t: t.__setitem__(1, 1)),
    "operator": (lambda n: [*range(n)], lambda t: operator.iadd(t, [0]), lambda t: operator.delitem(t, -1)),
    "insort": (lambda n: [*range(n)], lambda t: bisect.insort(t, -1), lambda t: t.pop(0)),
    "heap": (lambda n: [*range(n)], lambda t: push(t, 10**6), lambda t: t.pop()),
    "alias": (lambda n: [*range(n)], lambda t: APPEND(t, 0), lambda t: t.pop()),
    "unbound": (lambda n: [*range(n)], lambda t: list.append(t, 0), lambda t: t.pop()),
    "order": (
        lambda n: dict.fromkeys(range(n)),
        lambda t: t.update({0: t.pop(0)}),
        lambda t: t.update({key: t.pop(key) for key in [*t][:-1]}),
    ),
    "set": (lambda n: {*range(n)}, lambda t: t.add(-1), lambda t: t.remove(-1)),
    "deque": (lambda n: collections.deque(range(n)), lambda t: t.rotate(1), lambda t: t.rotate(-1)),
    "priority queue": (lambda n: priority_queue(n), lambda t: t._put(-1), lambda t: t._get()),
    "counter": (lambda n: collections.Counter(range(n)), lambda t: t.update([0]), lambda t: t.subtract([0])),
    "bytes": (bytearray, lambda t: t.append(0), lambda t: t.pop()),
    "array": (lambda n: np.zeros(64 * n), lambda t: t.fill(1), lambda t: t.fill(0)),
    "ufunc": (lambda n: np.zeros(64 * n), lambda t: np.add.at(t, 0, 1), lambda t: np.add.at(t, 0, -1)),
}


def priority_queue(n):
    shared = queue.PriorityQueue()
    shared.queue += range(n)
    return shared


@pytest.mark.parametrize("size", [3, 4 * shared_state.MAX_COPIED_ITEMS])
@pytest.mark.parametrize("name", WRITES)
def test_size_does_not_decide_which_undone_change_is_refused(name, size):
    create, change, undo = WRITES[name]
    table = create(size)

    class Mine(Base):
        def act(self, value):
            if self.process.id < 2:
                (undo if self.process.id else change)(table)

    with pytest.raises(ProtocolError, match="changes the variable table"):
        Experiment(Mine).run()


@pytest.mark.parametrize("error", [KeyboardInterrupt, ValueError])
def test_a_run_that_fails_leaves_no_trap_behind(error):
    rows, numbers = [[each] for each in range(1000)], np.zeros(100_000)

    class Fails(Base):
        def act(self, value):
            raise error(f"trapped: {not numbers.flags.writeable}, {len(rows)}")

    with pytest.raises((KeyboardInterrupt, ProtocolError), match="trapped: True"):
        Experiment(Fails).run()
    assert ({*map(type, (rows, *rows))}, numbers.flags.writeable) == ({list}, True)


def test_the_environment_may_be_read_but_not_changed(monkeypatch):
    class Reads(Base):
        def act(self, value):
            self.mode = os.environ.get("SHARED_MODE")

    class Writes(Base):
        def act(self, value):
            os.environ["SHARED_MODE"] = str(value)

    monkeypatch.setenv("SHARED_MODE", "unset")
    assert Experiment(Reads).run().verdict == "decided"
    with pytest.raises(ProtocolError, match=r"changes os\.environ"):
        Experiment(Writes).run()


def test_a_change_that_is_undone_in_the_first_steps_is_refused():
    class Early(Base):
        def act(self, value):
            PENDING.clear() if self.process.id == 2 else PENDING.append(value)

    with pytest.raises(ProtocolError, match="changes the global PENDING"):
        Experiment(Early).run()


@pytest.mark.parametrize(
    ("create", "use"),
    [
        (lambda: random.Random(1), lambda shared: shared.random()),
        (lambda: np.random.default_rng(1), lambda shared: shared.random()),
        (lambda: np.zeros(100_000), lambda shared: shared.fill(1)),
        (io.StringIO, lambda shared: shared.write("a")),
        (threading.Event, lambda shared: shared.set()),
        (lambda: iter(range(10)), next),
        (lambda: (number for number in range(10)), next),
        (lambda: [].append, lambda shared: shared(1)),
        (lambda: networkx.utils.UnionFind(range(3)), lambda shared: shared.union(0, 1)),
    ],
)
def test_a_librarys_object_may_be_named_but_not_changed(create, use):
    shared = create()

    class Names(Base):
        def act(self, value):
            self.same = shared

    class Uses(Base):
        def act(self, value):
            use(shared)

    assert Experiment(Names).run().verdict == "decided"
    with pytest.raises(ProtocolError, match="changes the variable shared"):
        Experiment(Uses).run()
    use(shared)


NUMBERS, KINDS, MODE = [*range(1000)], {list: "a list"}, enum.Flag("Mode", "READ WRITE").READ
LATENCIES = pd.DataFrame([[1, 2], [3, 4]], index=["x", "y"], columns=["x", "y"])
READS = {
    "pickle": lambda: pickle.dumps(NUMBERS),
    "marshal": lambda: marshal.dumps(NUMBERS),
    "pprint": lambda: pprint.pformat(NUMBERS),
    "type": lambda: KINDS.get(type(NUMBERS)),
    "flag": lambda: ~MODE,
    "pandas": lambda: (LATENCIES.loc["x", "y"], LATENCIES["x"]["y"], LATENCIES.iloc[1].sum()),
}


@pytest.mark.parametrize("name", READS)
def test_a_constant_reads_the_same_in_a_run_as_outside(name):
    read = READS[name]

    class Reads(Base):
        def act(self, value):
            read()

    with shared_state_of(Reads).guard():
        inside = read()
    assert inside == read()


def test_a_write_to_a_data_frame_is_refused():
    class Writes(Base):
        def act(self, value):
            LATENCIES.loc["x", "x"] += 1

    with pytest.raises(ProtocolError, match="changes the global LATENCIES"):
        Experiment(Writes).run()


@pytest.mark.parametrize("interrupted", [1, 2])
def test_ctrl_c_leaves_no_trap_behind(interrupted, monkeypatch):
    calls, set_class, tables = itertools.count(), write_traps._set_class, ([1], {2: 3})

    def set_class_or_interrupt(instance, kind):
        if next(calls) == interrupted:
            raise KeyboardInterrupt
        set_class(instance, kind)

    def run(traps):
        try:
            for table in tables:
                traps.add_container(table)
        finally:
            traps.remove()

    monkeypatch.setattr(write_traps, "_set_class", set_class_or_interrupt)
    with pytest.raises(KeyboardInterrupt):
        run(write_traps.WriteTraps())
    assert [*map(type, tables)] == [list, dict]


class Row(Record):
    items: Value


TABLES = {
    "list": [[(number, 1)] for number in range(1000)],
    "set": {*range(1000)},
    "queue": collections.deque(range(1000)),
    "array": np.arange(100_000),
    "graph": networkx.path_graph(1000),
    "sites": [Site(number) for number in range(1000)],
    "values": (re.compile("a"), pathlib.Path("a"), sqlite3.Row, np.float64(1)),
}


def test_a_large_table_that_is_only_read_is_not_compared_between_events(monkeypatch):
    class Reads(Protocol):
        name, needs_memories, elects, messages = "reads", False, False, (Row,)

        async def propose(self, value):
            row, self.weight = TABLES["list"][self.process.id], TABLES["sites"][0].weight
            self.weight += TABLES["array"][1] + TABLES["graph"].degree[1] + len(str(TABLES["values"][1]))
            for table in row, TABLES["set"], TABLES["queue"]:
                for copy in table.copy(), deepcopy(table):
                    assert (type(copy), copy, repr(copy)) == (table.__class__, table, repr(table))
                    copy.clear()
            self.process.broadcast(Row(row))
            self.process.note("row", row)
            await self.process.receive(Row)
            self.process.decide("v0")

    checks, check = [], SharedState._check
    monkeypatch.setattr(SharedState, "_check", lambda state: checks.append(check(state)))
    assert Experiment(Reads, scaling=ScalingConfig(20)).run().verdict == "decided"
    assert len(checks) < 10
    assert (type(TABLES["list"][0]), TABLES["array"].flags.writeable) == (list, True)


def test_a_protocol_that_names_nothing_mutable_pays_nothing_between_events():
    class Plain(Protocol):
        messages, count = (Row,), 0

        async def propose(self, value):
            self.count += TOTAL
            self.row = Row(value)

    with (state := shared_state_of(Plain)).guard():
        assert not state.is_sampling


class Node:
    def __init__(self, number):
        self.number, self.double, self.votes = number, lambda: 2 * number, []

    @functools.cache  # noqa: B019
    def tally(self):
        return []


@functools.cache
def nodes(n):
    return tuple(Node(number) for number in range(n))


def test_cached_objects_may_be_read_and_a_process_may_cache_its_own():
    class Mine(Base):
        def act(self, value):
            Node(nodes(3)[1].double()).tally().append(value)

    class Shares(Base):
        def act(self, value):
            nodes(2)[0].votes.append(value)

    assert Experiment(Mine).run().verdict == "decided"
    with pytest.raises(ProtocolError, match="changes the cached result of nodes"):
        Experiment(Shares).run()


IMPORTS = """
from rayrdma import Protocol

class Reads(Protocol):
    name, needs_memories, elects = "reads", False, False

    async def propose(self, value):
        from tools_of_mine import tables
        if self.process.n > 100:
            import script_of_mine
        self.process.decide(tables.FIRST[0])

class Writes(Reads):
    async def propose(self, value):
        from tools_of_mine import board
        self.process.decide(board.HEARD.setdefault(0, value))

class Marks(Reads):
    async def propose(self, value):
        from tools_of_mine.wall import Wall
        Wall.first = getattr(Wall, "first", value)
        self.process.decide(Wall.first)
"""


def test_a_module_that_a_method_imports_is_watched_but_not_imported_early(tmp_path):
    (tmp_path / "tools_of_mine").mkdir()
    files = {"__init__": "", "tables": "FIRST = ['v0']", "board": "HEARD = {}", "wall": "class Wall: pass"}
    for name, text in files.items():
        (tmp_path / "tools_of_mine" / f"{name}.py").write_text(text)
    (tmp_path / "script_of_mine.py").write_text("raise SystemExit('it ran')")
    (tmp_path / "mine.py").write_text(IMPORTS)
    assert Experiment(f"{tmp_path}/mine.py:Reads").run().verdict == "decided"
    with pytest.raises(ProtocolError, match="changes the global HEARD"):
        Experiment(f"{tmp_path}/mine.py:Writes").run()
    with pytest.raises(ProtocolError, match="changes the global Wall"):
        Experiment(f"{tmp_path}/mine.py:Marks").run()


@pytest.mark.parametrize(
    ("step", "name"),
    [
        ("import sched; sched.first = getattr(sched, 'first', value)", "the attribute sched.first"),
        ("import sched as s; setattr(s, 'first', 1)", "the attribute sched.first"),
        ("from sched import scheduler; scheduler.first = value", "the class attribute scheduler.first"),
        ("import sched; mark(sched, value)", "the attribute sched.first"),
        ("import sched; timers = sched.scheduler(); timers.first = value", None),
    ],
)
def test_a_library_that_a_run_imports_first_is_watched(step, name, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "sched", None)  # so that the module is put back afterwards
    del sys.modules["sched"]
    (tmp_path / "mine.py").write_text(
        "from rayrdma import Protocol\n"
        "def mark(module, value): module.first = value\n"
        "class Mine(Protocol):\n"
        "    name = 'mine'\n"
        f"    async def propose(self, value): {step}; self.process.decide('v0')\n"
    )
    if name is None:
        assert Experiment(f"{tmp_path}/mine.py:Mine").run().verdict == "decided"
    else:
        with pytest.raises(ProtocolError, match=f"changes {name}"):
            Experiment(f"{tmp_path}/mine.py:Mine").run()


def test_a_class_that_type_creates_belongs_to_its_creator_and_is_watched():
    mine = type("Mine", (Base,), {"first": None, "act": lambda self, value: setattr(type(self), "first", value)})
    assert (mine.__module__, types.new_class("Mine", (Base,)).__module__) == (__name__, __name__)
    with pytest.raises(ProtocolError, match=r"changes the class attribute Mine\.first"):
        Experiment(mine).run()


def test_a_variable_of_an_enclosing_function_is_refused():
    heard = []

    class Mine(Base):
        def act(self, value):
            heard.append(value)

    with pytest.raises(ProtocolError, match="changes the variable heard"):
        Experiment(Mine).run()


def test_constants_caches_and_loggers_are_allowed_and_may_change_between_runs():
    class Mine(Base):
        def act(self, value):
            self.heard = {value: lookup(value), "copy": TABLE["v0"][:]}
            LOG.debug("proposes %s", (CONFIG.quorum, CONFIG.members, registry("b"), GRAPH.degree[0], GRAPH.nodes))

    assert Experiment(Mine).run().verdict == "decided"
    TABLE["v0"].append(3)
    assert explore(Mine, 20).verdict == "done"
