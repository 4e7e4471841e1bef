"""A ``msgspec.Struct`` of a script keeps its fields in the replicas, which cannot import it."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import linecache, msgspec, rayrdma
from rayrdma.testing import SimulatedCluster

CELL = '''
class Base(msgspec.Struct, rename="camel", tag=True):
    unit_price: int

    def __post_init__(self):
        self.unit_price *= 100

class Item(Base, kw_only=True):
    tags: list[str] = []
    size: int = 1
    # more fields

class Store:
    def __init__(self):
        self.items = [Item(1)]

    def put(self, item):
        self.items += [item, msgspec.convert({"unitPrice": "3"}, Item, strict=False)]

    def get(self):
        return self.items
'''

def run_cell(source):
    file = f"<cell {len(linecache.cache)}>"
    linecache.cache[file] = len(source), None, source.splitlines(True), file
    exec(compile(source, file, "exec"), globals())

with SimulatedCluster() as cluster:
    run_cell(CELL)
    store = rayrdma.replicated(Store).options(name="store").remote()
    store.put(Item(2, tags=["a"]))
    cluster.restart()
    assert store.get() == [Item(1), Item(2, tags=["a"]), Item(3)], store.get()

    run_cell(CELL.replace("size: int = 1", "size: int = 2").replace("# more fields", "color: str = 'red'"))
    store.upgrade(Store)
    store.put(Item(4))
    cluster.kill_leader(store)
    cluster.restart()
    old = [Item(1, size=1), Item(2, tags=["a"], size=1), Item(3, size=1)]
    assert store.get() == [*old, Item(4), Item(3)], store.get()
"""


def test_a_struct_keeps_its_fields_through_a_restart_and_an_upgrade(tmp_path):
    (tmp_path / "main.py").write_text(PROGRAM)
    subprocess.run([sys.executable, "main.py"], cwd=tmp_path, check=True, timeout=120)
