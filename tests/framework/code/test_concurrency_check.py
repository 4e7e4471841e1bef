"""Creating an actor warns if, and only if, the class needs Ray's threads to make progress."""

import threading
import time

import pytest

import rayrdma
from rayrdma.framework.code.concurrency_check import warn_if_methods_wait


class Gate:
    def __init__(self):
        self.opened = threading.Event()

    def enter(self):
        self.opened.wait()


class Poller:
    is_open = False

    def enter(self):
        while not self.is_open:
            time.sleep(0.1)


class Cache:
    def __init__(self):
        self.lock = threading.Lock()
        self.items = {}

    def find(self, keys):
        for key in keys:
            time.sleep(0.1)
            with self.lock:
                self.items.get(key)


class AsyncGate(Gate):
    async def enter(self):
        await self.opened.wait()


@pytest.mark.sampled
@pytest.mark.parametrize("cls", [Gate, Poller])
@pytest.mark.parametrize("options", [{"max_concurrency": 2}, {"concurrency_groups": {"group": 1}}])
def test_a_method_that_waits_for_another_call_is_reported(simulated_cluster, cls, options):
    with pytest.warns(UserWarning, match=rf"{cls.__name__}\.enter seems to wait"):
        rayrdma.replicated(**options)(cls).remote()


@pytest.mark.parametrize(("cls", "size"), [(Gate, 1), (Cache, 8), (AsyncGate, 8)])
def test_other_classes_are_not_reported(cls, size, recwarn):
    warn_if_methods_wait(cls, [("", size)])
    assert not recwarn
