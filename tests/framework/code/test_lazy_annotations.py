"""Annotations that Python 3.14 evaluates lazily may name what is defined later, or never."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.version_info < (3, 14), reason="needs lazy annotations")]

CLASSES = """
import dataclasses, threading, typing
import rayrdma

UNRELATED = threading.Lock()  # cannot be pickled

@dataclasses.dataclass
class Node:
    price: Undefined
    next: Node | None = None

class Pair(typing.NamedTuple):
    left: Undefined

class Settings:
    rate: float

@rayrdma.replicated
class Store:
    def __init__(self, first: Undefined = None):
        self.items = []

    def put(self, item: Undefined) -> Undefined:
        rayrdma.send(self.append, item)

    def append(self, item: Undefined):
        self.items.append(item)

    def get(self):
        return self.items, [*Settings.__annotations__]
"""
PROGRAM = """
from rayrdma.testing import SimulatedCluster

with SimulatedCluster() as cluster:
    store = Store.options(name="store").remote()
    items = [Node(1, Node(2)), Pair(3)]
    for item in items:
        store.put(item)
    cluster.advance(1)
    store.upgrade(Store)
    cluster.restart()
    assert store.get() == (items, ["rate"]), store.get()
"""


@pytest.mark.parametrize("start", [CLASSES, "from stores import *"], ids=["script", "module"])
def test_annotations_need_not_be_defined(tmp_path, start):
    (tmp_path / "stores.py").write_text(CLASSES)
    (tmp_path / "main.py").write_text(start + PROGRAM)
    subprocess.run([sys.executable, "main.py"], cwd=tmp_path, check=True, timeout=120)
