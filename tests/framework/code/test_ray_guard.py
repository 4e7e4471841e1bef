"""What replicated methods may do, and what objects may keep."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import pytest
import ray

import rayrdma
from rayrdma.framework.api.decorator import Handle
from rayrdma.model.errors import UsageError
from tests.leftovers import wait_for

pytestmark = pytest.mark.live


@rayrdma.replicated
class Shelf:
    def __init__(self, first: Any = None) -> None:
        self.kept = first

    def keep(self, thing: Any) -> None:
        self.kept = thing

    def add(self, change: Any) -> float:
        self.kept += change
        return float(np.sum(self.kept))

    def do(self, what: str) -> Any:
        return {
            "a replicated actor": lambda: rayrdma.get_actor("shelf").do("put"),
            "a new replicated actor": lambda: rayrdma.Counter("made here").add(),
            "a thread": lambda: ThreadPoolExecutor().submit(ray.put, 1).result(),
        }[what]()

    @rayrdma.read
    def get(self) -> Any:
        return self.kept

    @rayrdma.read
    def pop(self) -> Any:
        self.kept, kept = None, self.kept
        return kept


class Transfers:
    def __init__(self) -> None:
        self.accounts = {"a": 0, "b": 0}

    def move(self, source: str, target: str, amount: int) -> dict[str, int]:
        self.accounts[source] -= amount
        self.accounts[target] += amount
        return self.accounts


class Plain:
    def answer(self) -> int:
        return 42


@pytest.fixture
def shelf(on_ray: str) -> Iterator[Handle]:
    shelf = Shelf.options(name="shelf").remote()
    yield shelf
    shelf.stop()


@pytest.mark.slow
def test_a_handle_has_no_attributes_of_the_object(shelf: Handle) -> None:
    with pytest.raises(AttributeError, match=r"cannot set kept through a handle\. Call a method of the actor"):
        shelf.kept = 1


@pytest.mark.slow
def test_a_method_that_writes_is_no_read(shelf: Handle) -> None:
    shelf.keep(1)
    with shelf.join() as local:
        for pop in shelf.pop, shelf.pop.options(stale=True), local.pop:
            with pytest.raises(
                UsageError, match=r"^Shelf.pop is read-only but changes Shelf.kept; remove @rayrdma.read from it, or"
            ):
                pop()
    assert shelf.get() == 1


@pytest.mark.versions
def test_calls_that_every_replica_would_repeat_are_refused(shelf: Handle) -> None:
    for what in "a replicated actor", "a new replicated actor":
        with pytest.raises(UsageError, match=r"cannot (call replicated actors|create a replicated actor)"):
            shelf.do(what)
    with pytest.raises(UsageError, match="a thread that a replicated method has started cannot call Ray"):
        shelf.do("a thread")


@pytest.mark.slow
@pytest.mark.parametrize("atomic", [False, True])
def test_half_a_method_stays_unless_it_is_atomic(on_ray: str, atomic: bool) -> None:
    shelf = rayrdma.replicated(atomic=atomic)(Transfers).remote()
    assert shelf.move("a", "b", 3) == {"a": -3, "b": 3}
    with pytest.raises(KeyError):
        shelf.move("a", "?", 1)
    assert shelf.move("a", "b", 0) == {"a": -3 if atomic else -4, "b": 3}
    shelf.stop()


@pytest.mark.slow
@pytest.mark.parametrize("pool", [None, "handles"])
def test_the_handle_of_a_plain_actor_survives_a_failover(on_ray, pool):
    actor = ray.remote(num_cpus=0)(Plain).remote()
    shelf = Shelf.options(pool=pool).remote([actor])
    assert ray.get(shelf.get()[0].answer.remote()) == 42
    shelf.keep({"server": actor})
    os.kill(shelf.status().leader.pid, signal.SIGKILL)
    assert ray.get(shelf.get()["server"].answer.remote()) == 42
    ray.kill(actor)  # Ray keeps an actor whose handle was pickled
    with pytest.raises(ray.exceptions.ActorDiedError):
        wait_for(lambda: not ray.get(shelf.get()["server"].answer.remote()), "ray.kill, which is asynchronous")
    shelf.stop()


@pytest.mark.slow
def test_an_array_is_the_objects_own(shelf: Handle) -> None:
    numbers = ray.put(np.zeros(10_000))
    for given in numbers, ray.get(numbers):
        shelf.keep(given)
        assert shelf.add(ray.put(np.ones(10_000))) == 10_000
    assert not ray.get(numbers).any()


@pytest.mark.slow
def test_a_read_does_not_overtake_calls_with_long_arguments(shelf: Handle) -> None:
    for turn in range(10):
        kept = [shelf.keep.remote([turn, place, bytes(300_000)]) for place in range(2)]
        assert ray.get([shelf.get.remote(), *kept])[0][:2] == [turn, 1]
