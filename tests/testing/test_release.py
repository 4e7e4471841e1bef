"""A finished simulation frees its replicas, although caches keep its kernel."""

import gc
import weakref

import pytest

import rayrdma
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.testing.world.world import World

pytestmark = pytest.mark.world


class Tally:
    def add(self):
        self.count = 1


def test_no_replica_outlives_its_simulation(monkeypatch):
    replicas, init = weakref.WeakSet(), Executor.__init__
    monkeypatch.setattr(Executor, "__init__", lambda self, *args: replicas.add(self) or init(self, *args))
    with World(0) as world:
        kernel = world.kernel
        rayrdma.replicated(Tally).remote().add()
        assert replicas
    del world
    gc.collect()
    assert kernel.closed
    assert not replicas
