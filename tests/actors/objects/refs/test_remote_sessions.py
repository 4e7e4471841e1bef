"""The sessions of calls through Ray: they are reused, and they outlast a slow argument."""

from __future__ import annotations

import os
import pickle
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import ray
from ray.exceptions import GetTimeoutError

import rayrdma
from rayrdma.actors.objects.client.blocking import LogClient
from rayrdma.actors.objects.client.session_pool import SessionPool
from rayrdma.actors.objects.refs.ray_calls import InFlightMonitor
from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from rayrdma.testing.world.world import World
from tests.actors.handle_features import Tally
from tests.actors.leftovers import PATIENCE, wait_for


@pytest.fixture
def tally(request: pytest.FixtureRequest) -> Iterator[Any]:
    request.getfixturevalue("on_ray" if request.node.get_closest_marker("live") else "clean_world")
    made = rayrdma.replicated(shares=getattr(request, "param", None))(Tally).options(name="tally").remote()
    yield made
    made.stop()


@ray.remote(num_cpus=0)
def slow_argument(released: Path) -> str:
    wait_for(released.exists, "the test to release the argument")
    return "slow"


def spy(monkeypatch: pytest.MonkeyPatch, name: str) -> list[Any]:
    """Return a list that gets the result of each call of a `LogClient` method in this process."""
    results, method, pid = [], getattr(LogClient, name), os.getpid()

    def record(*args: Any) -> Any:
        value = method(*args)
        if os.getpid() == pid:
            results.append(value)
        return value

    monkeypatch.setattr(LogClient, name, record)
    return results


def open_sessions(tally: Any, count: int) -> None:
    with tally._info.callers.borrow() as caller:
        for _ in range(count):
            caller.open(uuid.uuid4().hex)


@pytest.mark.slow
@pytest.mark.parametrize("tally", [None, "pool"], indirect=True)
def test_sessions_are_reused_and_kept_alive(tally: Any, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayrdma.actors.objects.refs.ray_calls.SESSION_CHECK_AFTER_S", 0)
    monkeypatch.setattr("rayrdma.actors.objects.refs.pooled_ref.SHARED_SESSION_CHECK_INTERVAL_S", 0)
    most, opened, filled = tally._info.spec.shape.sessions, spy(monkeypatch, "open"), spy(monkeypatch, "fill")
    assert ray.get(tally.add.remote("idle")) == 1
    opened.clear()
    assert [ray.get(tally.add.remote("idle")) for _ in range(3)] == [2, 3, 4]
    assert not opened

    open_sessions(tally, 2 * most)
    assert ray.get(tally.add.remote("idle")) == 5, "an evicted session is replaced"

    argument = SimulatedObjectRef(world.kernel, "a slow task")
    slow = rayrdma.get_actor("tally").add.remote(argument)  # the handle is dropped
    for _ in range(2):
        filled.clear()
        wait_for(lambda: len(filled) > 1, "the session to be kept alive")
        open_sessions(tally, most * 2 // 3)
    argument.resolve(pickle.dumps("slow"))
    assert ray.get(slow, timeout=PATIENCE) == 1


@pytest.mark.slow
@pytest.mark.live
def test_no_handle_overtakes_a_call_that_timed_out_waiting_for_its_argument(tally: Any, tmp_path: Path) -> None:
    other = rayrdma.get_actor("tally")
    with pytest.raises(GetTimeoutError):
        tally.add.options(timeout=0.05)(slow_argument.remote(tmp_path / "released"))
    with pytest.raises(GetTimeoutError):
        other.add.options(timeout=0.2)("slow", 100)
    (tmp_path / "released").touch()
    assert other.add("slow", 10) == 11


@pytest.mark.parametrize("tally", [None, "pool"], indirect=True)
@pytest.mark.parametrize("is_remote", [False, True])
def test_a_cancelled_write_never_executes_after_the_next_read(
    tally: Any, is_remote: bool, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SessionPool, "send_best_effort", lambda *_: None)
    watched = []
    watch = InFlightMonitor.watch
    monkeypatch.setattr(InFlightMonitor, "watch", lambda self, calls: watched.append(calls) or watch(self, calls))
    written = tally.add.remote("key")
    command = watched[0]._in_flight[0].command
    sys.modules["ray"].cancel(written)  # the user's function; in this module, `ray` is the framework's
    seen = ray.get(tally.count.remote("key")) if is_remote else tally.count("key")
    with tally._info.callers.borrow() as caller:
        caller.ask(command)  # the copy that was on its way to the leader
    assert tally.count("key") == seen
