"""A protocol whose processes share a Python variable is refused by name."""

import collections
import dataclasses
import functools
import itertools
import logging

import networkx
import numpy as np
import pytest

from rayrdma import Experiment, Protocol, explore
from rayrdma.model.errors import ProtocolError
from tests.model import hand  # noqa: F401  a module that is first imported in a run has its own test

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


def import_and_change(value):
    from tests.model.hand import HandProcess

    HandProcess.marked = value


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
    "the global TOTAL": lambda self, value: count_globally(),
    "a default argument of remember": lambda self, value: remember(value),
    "the global SLOTTED": lambda self, value: SLOTTED.heard.update({0: value}),
    "the global WRAPPED": lambda self, value: WRAPPED.update({0: value}),
    "the global GRAPH": lambda self, value: GRAPH.add_edge(0, 2),
    r"the global CONFIG \(its attribute members\)": lambda self, value: CONFIG.members.append(3),
    "the cached result of registry": lambda self, value: registry("a", size=1).setdefault(0, value),
    "an attribute of the function remember": lambda self, value: vars(remember).update(last=value),
    "the class attribute HandProcess.marked": lambda self, value: import_and_change(value),
}


@pytest.mark.parametrize("name", SHARING)
def test_a_shared_variable_is_refused_by_name_every_time(name):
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
