"""Values outside an actor's attributes keep their meaning when a release changes their classes."""

import importlib
import sys

import pytest

import rayrdma
from tests.simulated import restart_cluster

SOURCE = """
import asyncio, dataclasses, enum, typing
import rayrdma

class Stage(enum.Enum):
    NEW = enum.auto()
    # member
    SHIPPED = enum.auto()

@dataclasses.dataclass
class Order:
    stage: Stage
    # field

class Size(typing.NamedTuple):
    width: int
    # position
    height: int = 0

@dataclasses.dataclass(frozen=True, slots=True)
class Box:
    width: int
    # position
    height: int = 0

def parcel():
    return Order(Stage.SHIPPED), Size(1, height=2), Box(1, height=2)

class Shop:
    def __init__(self):
        self.seen = []

    def remind(self):
        rayrdma.send(self.note, parcel(), after=60)

    def note(self, value):
        self.seen.append(repr(value))

    def notes(self):
        return self.seen

    async def echo(self, value):
        self.note(value)
        return value
"""
EDITS = {
    "# member": "CANCELLED = enum.auto()",
    "# field": "tags: list = dataclasses.field(default_factory=list)",
    "# position": "depth: int = 9",
}


@pytest.fixture
def release(tmp_path, monkeypatch):
    """Returns a function that deploys the module with some edits, and imports it."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def release(edits):
        source = SOURCE
        for old, new in edits.items():
            source = source.replace(old, new)
        (tmp_path / "parcels.py").write_text(source)
        sys.modules.pop("parcels", None)
        importlib.invalidate_caches()
        return importlib.import_module("parcels")

    yield release
    sys.modules.pop("parcels", None)


def test_the_arguments_of_a_timer(world, release):
    shop = rayrdma.replicated(release({}).Shop).remote()
    shop.remind()
    new = release(EDITS)
    shop.upgrade(new.Shop)
    world.kernel.sleep(70)
    assert shop.notes() == [repr(new.parcel())]


def test_a_call_with_an_id_is_repeated_after_an_upgrade(world, release):
    old = release({})
    shop = rayrdma.replicated(old.Shop).remote()
    shop.echo.options(call_id="a")(old.parcel())
    new = release(EDITS)
    shop.upgrade(new.Shop)
    assert repr(shop.echo.options(call_id="a")(new.parcel())) == repr(new.parcel())
    assert len(shop.notes()) == 1
    with pytest.raises(rayrdma.UsageError, match="other arguments"):
        shop.echo.options(call_id="a")((new.Order(new.Stage.CANCELLED), *new.parcel()[1:]))


def test_the_items_of_stored_primitives(world, release, tmp_path):
    def primitives():
        path = str(tmp_path / "storage")
        return rayrdma.Queue(name="queue", storage_path=path), rayrdma.Dict("dict", storage_path=path)

    old = release({})
    queue, entries = primitives()
    for key in "a", "b", old.Box(1, height=2):
        queue.put(old.parcel())
        entries[key] = old.parcel()
    assert queue.get() == entries.pop("a")
    world.kernel.sleep(600)  # an idle actor stores a snapshot, so that the restore compares no results
    new = release(EDITS)
    restart_cluster(world)
    queue, entries = primitives()
    assert queue.get() == entries["b"] == entries[new.Box(1, height=2)] == new.parcel()
