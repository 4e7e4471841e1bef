"""A script's classes keep their identity in its later runs, in edited versions, and in a notebook."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

# Executing the cell again is what a second run or a notebook does: it defines equal classes that are other objects.
PROGRAM = """
import collections, linecache, sys
import rayrdma
from rayrdma.testing import SimulatedCluster

CELL = '''
import dataclasses, enum

class Stage(enum.Enum):
    OPEN = 1
    PAID = 2
    # more stages

@dataclasses.dataclass(frozen=True)
class Key:
    shop: str

class Refused(Exception):
    pass

class Invoice:
    class Stage(enum.Enum):
        DRAFT = 1

def is_paid(stage):
    return stage is Stage.PAID

class Orders:
    def __init__(self):
        self.stages = {Key("first"): Invoice.Stage.DRAFT}

    def mark(self, key, stage):
        self.stages[key] = stage
        return len(self.stages), sum(is_paid(each) for each in self.stages.values())

    def stage_of(self, key):
        return self.stages[key]

    def refuse(self):
        raise Refused
'''

def run_cell(source):
    file = f"<cell {len(linecache.cache)}>"
    linecache.cache[file] = len(source), None, source.splitlines(True), file
    exec(compile(source, file, "exec"), globals())

def check(count):
    assert orders.mark(Key("a"), Stage.PAID) == count
    assert orders.stage_of(Key("a")) is Stage.PAID
    assert orders.stage_of(Key("first")) is Invoice.Stage.DRAFT
    try:
        orders.refuse()
    except Refused:
        pass

with SimulatedCluster() as cluster:
    run_cell(CELL)
    orders = rayrdma.replicated(Orders).options(name="orders", pool=sys.argv[1] or None).remote()
    table = rayrdma.Dict("table")
    table[Key("a")] = table[Stage.OPEN] = Stage.OPEN
    check((2, 1))

    run_cell(CELL)
    check((2, 1))
    cluster.restart()
    check((2, 1))
    table[Key("a")] = table[Stage.OPEN] = Stage.PAID
    assert len(table) == 2 and table[Key("a")] is Stage.PAID

    run_cell(CELL.replace("# more stages", "SENT = 3").replace("shop: str", "shop: str\\n    def f(self): ..."))
    check((2, 1))
    orders.upgrade(Orders)
    assert orders.mark(Key("b"), Stage.SENT) == (3, 1)
    cluster.restart()
    check((3, 1))
    assert not orders.status().nondeterministic

    # An inserted member takes over the value of another.
    edited = CELL.replace("PAID = 2", "HELD = 2; PAID = 3; SENT = 4")
    run_cell(edited.replace("shop: str", "shop: str\\n    def g(self): ..."))
    check((3, 1))
    orders.upgrade(Orders)
    check((3, 1))
    assert orders.stage_of(Key("b")) is Stage.SENT
    table[Key("a")] = table[Stage.OPEN] = Stage.HELD
    assert dict(table) == {Key("a"): Stage.HELD, Stage.OPEN: Stage.HELD} and len(table) == 2

    Row = collections.namedtuple("Row", "name age")
    table["row"] = (lambda: collections.namedtuple("Row", "city zip"))()("Rome", 100)
    assert table["row"].city == "Rome"
"""
EDITS = """
import dataclasses, enum, linecache, typing
import pytest, rayrdma
from rayrdma.testing import SimulatedCluster

CELL = '''
class Stage(enum.Enum): CANCELED = 'c'; OPEN = 2
class Rights(enum.Flag): READ = 1; WRITE = 2
class Level(enum.IntEnum): LOW = 1; HIGH = 2
class Point(typing.NamedTuple): lat: int; lon: int

@dataclasses.dataclass(frozen=True)
class Key: stage: Stage

@dataclasses.dataclass(frozen=True, slots=True)
class Place: lat: int; lon: int

class Box:
    def keep(self, value): self.value = value
    def holds_current_class(self): return isinstance(self.value, (Stage, Point))
'''

def run_cell(*edits):
    source = CELL
    for old, new in edits:
        source = source.replace(old, new)
    file = f"<cell {len(linecache.cache)}>"
    linecache.cache[file] = len(source), None, source.splitlines(True), file
    exec(compile(source, file, "exec"), globals())

def keys():
    return Stage("c"), ("eu", Stage.OPEN), Key(Stage.OPEN), frozenset([Stage.OPEN]), Rights(3), Level.LOW

with SimulatedCluster() as cluster:
    run_cell()
    table, counter = rayrdma.Dict("table"), rayrdma.Counter("counter")
    box = rayrdma.replicated(Box).options(name="box").remote()
    table.update(dict.fromkeys(keys(), Point(lat=1, lon=2)))
    counter.add(once=Key(Stage.OPEN))
    box.keep(Stage.CANCELED)
    table["place"] = Place(lat=1, lon=2)

    run_cell(("lat: int; lon: int", "lon: int; lat: int"))
    assert table[Stage("c")].lat == table.pop("place").lat == 1

    run_cell(("OPEN", "PAID"), ("stage: Stage", "stage: Stage; __eq__ = lambda self, other: True"))
    assert Stage.PAID not in table
    with pytest.raises(AttributeError, match="Stage has no member OPEN"):
        dict(table)
    with pytest.raises(rayrdma.UsageError, match="Key has another __eq__"):
        counter.add(once=Key(Stage.PAID))

    run_cell(("OPEN = 2", "BEGUN = 2; OPEN = 2"))
    assert ("eu", Stage.BEGUN) in table

    for more in "; NEW = 4", "; NEW = 4; NEWER = 8":
        run_cell(("CANCELED", "CANCELLED"), ("= 2", f"= 2{more}"))
        table.update(dict.fromkeys([*keys(), Stage.NEW], more))
        cluster.restart()
        assert len(table) == 7 and dict(table) == dict.fromkeys([*keys(), Stage.NEW], more)
        assert counter.add(once=Key(Stage.OPEN)) == 1
    with pytest.raises(AttributeError, match="Stage has no member NEW"):
        box.keep(Stage.NEW)
    box.upgrade(Box)
    assert box.holds_current_class()

    box.keep(Stage.OPEN)
    for members in "BEGUN = 2", "SHIPPED = 2; BEGUN = 3":
        run_cell(("OPEN = 2", members))
        with pytest.raises(rayrdma.UsageError, match="lacks Stage.OPEN, .* an alias"):
            box.upgrade(Box)
    run_cell(("OPEN = 2", "BEGUN = 2; OPEN = 2"))
    box.upgrade(Box)
    assert box.holds_current_class()

    box.keep(Point(1, 2))
    run_cell(("lat: int; lon: int", "lon: int; lat: int"))
    with pytest.raises(rayrdma.UsageError, match="Point is pickled without the names"):
        box.upgrade(Box)

    run_cell(("LOW = 1; HIGH = 2", "LOW = 2; HIGH = 3"), ("stage: Stage", "stage: Stage; zone: str = 'eu'"))
    for key, cause in (Level.LOW, "Level.LOW has another value"), (Key(Stage.OPEN), "Key has other fields"):
        with pytest.raises(rayrdma.UsageError, match=cause):
            table.update({"first": 0, key: 0})
    assert len(table) == 7
    table.clear()
    table[Key(Stage.OPEN)] = 1
    assert table[Key(Stage.OPEN)] == 1
"""
ON_RAY = """
import enum
import ray, rayrdma

class Stage(enum.Enum):
    PAID = 1

@rayrdma.replicated
class Echo:
    def echo(self, stage):
        return stage is Stage.PAID, Stage.PAID

@ray.remote
def in_a_task(echo):
    return echo.echo(Stage.PAID) == (True, Stage.PAID)

ray.init()
echo = Echo.options(name="echo").remote()
try:
    assert ray.get(in_a_task.remote(echo))
    assert ray.get(echo.echo.remote(ray.put(Stage.PAID))) == (True, Stage.PAID)
    assert ray.get(echo.echo.options(num_returns=2).remote(ray.put(Stage.PAID))) == [True, Stage.PAID]
    assert ray.get(ray.get_actor("echo").echo.remote(Stage.PAID)) == (True, Stage.PAID)
finally:
    echo.stop(delete=True)
"""


@pytest.mark.parametrize("pool", ["", "pool"])
def test_a_class_is_the_same_after_its_definition_has_run_again(pool):
    subprocess.run([sys.executable, "-c", PROGRAM, pool], check=True)


def test_an_edit_is_followed_or_refused():
    subprocess.run([sys.executable, "-c", EDITS], check=True)


@pytest.mark.live
@pytest.mark.versions
def test_a_class_is_the_same_on_every_path_through_ray(on_ray):
    subprocess.run([sys.executable, "-c", ON_RAY], check=True)
