"""Replicated actors: what was answered stays, whoever dies, and each call is carried out once."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pickle
import re
import signal
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import ray
from ray.exceptions import ActorDiedError, GetTimeoutError, TaskCancelledError

import rayrdma
from rayrdma.cli import main
from rayrdma.framework.api.decorator import Handle
from rayrdma.framework.caller.refs.ray_actors import gateways_of
from rayrdma.framework.caller.remote import handle_queue
from rayrdma.framework.caller.sessions.placement_dialers import RemoteDialer
from rayrdma.framework.hosting import health
from rayrdma.framework.spec.status import ReplicaStatus, tolerated_node_losses
from rayrdma.model.errors import EnvironmentProblem, UsageError
from rayrdma.testing.world.ray_objects import SimulatedObjectRef
from rayrdma.version import FORMAT, VERSION
from tests.leftovers import wait_for
from tests.simulated import in_client


@rayrdma.replicated(state_bytes=300_000)
class Tally:
    def __init__(self, first: int = 0) -> None:
        self.counts = {"": first}

    def add(self, name: str, amount: int = 1) -> int:
        self.counts[name] = self.counts.get(name, 0) + amount
        return self.counts[name]

    def give(self, thing: Any) -> Any:
        return thing

    def drop(self, name: str) -> None:
        del self.counts[name]

    @rayrdma.read
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


@rayrdma.replicated()
class Other:
    def add(self) -> None: ...


@pytest.fixture
def tally(request: pytest.FixtureRequest) -> Iterator[Handle]:
    """An actor on the shared Ray if the test uses `on_ray`, and a simulated one otherwise."""
    request.getfixturevalue("on_ray" if "on_ray" in request.fixturenames else "clean_world")
    tally = Tally.options(name="tally").remote(first=5)
    yield tally
    tally.stop()


@ray.remote(num_cpus=0)
def add(tally: Handle, times: int) -> list[int]:
    return ray.get([tally.add.remote("task") for _ in range(times)])  # type: ignore[no-any-return]


@pytest.mark.live
def test_it_is_used_as_a_ray_actor(on_ray: str, tally: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    assert ray.get(tally.count.remote("")) == tally.count("") == 5
    assert tally.add("b") == 1
    assert tally.add("b", amount=ray.put(2)) == 3
    assert ray.get([tally.add.remote("a", amount) for amount in range(100)]) == [n * (n + 1) // 2 for n in range(100)]
    assert ray.get(tally.add.remote("a", amount=ray.put(50))) == 5000  # a reference is resolved
    assert ray.get(tally.give.remote((1, [2.5, None, b"x"], {"y"}))) == (1, [2.5, None, b"x"], {"y"})
    with pytest.raises(KeyError, match="nobody") as raised:
        ray.get(tally.drop.remote("nobody"))
    assert re.search(rf'File "{__file__}", line \d+, in drop\n    del self', str(raised.value))
    with pytest.raises(KeyError) as raised:
        tally.drop(ray.put("nobody"))  # through Ray, which adds its own to what a method raises
    assert raised.value.args == ("nobody",)
    assert {"add", "count", "stop"} < set(dir(tally))
    with pytest.raises(AttributeError, match=r"has no method 'sub'; it has add, count, drop, give"):
        tally.sub  # noqa: B018
    assert sorted(ray.get(add.remote(tally, 20)) + ray.get(add.remote(tally, 20))) == list(range(1, 41))
    assert ray.get(rayrdma.get_actor("tally").count.remote("task")) == 40
    assert ray.get(Tally.options(name="tally", get_if_exists=True).remote().count.remote("task")) == 40
    with pytest.raises(ValueError, match="there is a replicated actor 'tally' already; pass get_if_exists=True"):
        Tally.options(name="tally").remote()
    with pytest.raises(UsageError, match=r"'tally' is the name of a tests.*\.Tally, not of a tests.*\.Other; use"):
        Other.options(name="tally", get_if_exists=True).remote()
    for module, name, other in ("caller.refs.gateway_selector", "FORMAT", 9), ("spec.actor_spec", "VERSION", "9.1"):
        monkeypatch.setattr(f"rayrdma.framework.{module}.{name}", other)
    refusal = rf"^'tally' runs on rayrdma {VERSION} \(format {FORMAT}\), but this process has 9\.1 "
    with pytest.raises(EnvironmentProblem, match=refusal):
        rayrdma.get_actor("tally")


@pytest.mark.slow
def test_an_event_loop_calls_it_and_goes_on(tally: Handle) -> None:
    async def calls() -> None:
        told = await asyncio.gather(*(tally.add.call_async("a", amount) for amount in range(200)))
        assert told == [n * (n + 1) // 2 for n in range(200)]  # in their order
        given_up = asyncio.ensure_future(tally.add.call_async("a"))
        await asyncio.sleep(0)
        given_up.cancel()
        with pytest.raises(KeyError, match="nobody"):
            await tally.drop.call_async("nobody")
        with pytest.raises(UsageError, match="too large"):
            await tally.give.call_async(bytes(400_000))
        assert await tally.add.call_async("a", ray.put(0)) == 19_901
        leader = next(replica for replica in tally.status().replicas.values() if replica and replica.leads)
        os.kill(leader.pid, signal.SIGKILL)
        told = await asyncio.gather(*(tally.add.call_async("a") for _ in range(200)))
        assert told == list(range(19_902, 20_102))
        assert await tally.count.call_async("a") == 20_101

    asyncio.run(calls())
    asyncio.run(calls_once(tally))  # another loop


async def calls_once(tally: Handle) -> None:
    assert await tally.add.call_async("b") == 1


@pytest.mark.slow
@pytest.mark.live
def test_it_is_called_from_where_it_has_no_part(on_ray: str, tally: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tally._info, "_home", "nowhere")  # as it is on another machine, or in another container
    assert isinstance(tally._info.callers._dialer, RemoteDialer)
    assert [tally.add("a"), tally.add("a"), tally.count("a"), ray.get(tally.add.remote("a"))] == [1, 2, 2, 3]
    assert asyncio.run(calls_together(tally)) == list(range(4, 54))
    rayrdma.get_actor("tally").stop()
    with pytest.raises(ActorDiedError, match="the actor was stopped"):
        tally.add("a")


@rayrdma.replicated()
class Slow:
    def __init__(self) -> None:
        self.number = 0

    def wait(self, path: str) -> int:
        """Until there is a file."""
        self.number += 1
        while not os.path.exists(path):
            time.sleep(0.01)
        return self.number

    def call(self, other: Handle) -> None:
        other.wait("/")

    @rayrdma.read
    def get(self) -> int:
        return self.number


def test_who_calls_need_not_wait_for_ever(clean_world: Any, tmp_path: Path) -> None:
    slow = Slow.remote()
    with pytest.raises(UsageError, match="a method of Slow cannot call replicated actors"):
        slow.call(slow)
    assert slow.wait("/") == 1
    wait_for(lambda: slow.get.options(stale=True)() == 1, "the nearest replica")
    late = tmp_path / "late"
    with pytest.raises(TimeoutError, match=r"within 0\.1 seconds"):
        slow.wait.options(timeout=0.1)(str(late))
    with pytest.raises(GetTimeoutError):
        asyncio.run(slow.get.options(timeout=0.1).call_async())
    late.touch()
    assert slow.wait("/") == 3  # the call that nobody waited for was carried out once, and before this one
    with pytest.raises(UsageError, match=r"stale=True needs a read-only method\. Mark wait with @rayrdma\.read"):
        slow.wait.options(stale=True)
    slow.stop()


async def calls_together(tally: Handle) -> list[int]:
    return await asyncio.gather(*(tally.add.call_async("a") for _ in range(50)))


@ray.remote(num_cpus=0)
def fail() -> None:
    raise ValueError("it failed")


@ray.remote(num_cpus=0)
def never() -> None:
    threading.Event().wait()


@pytest.mark.slow
@pytest.mark.live
def test_what_can_not_be_asked_holds_up_nothing(on_ray: str, tally: Handle) -> None:
    with tally.join() as joined:
        for size in (400_000, 3_000_000):  # more than the log takes, and more than a message does
            with pytest.raises(UsageError, match=r"too (large|long)"):
                ray.get(tally.give.remote(bytes(size)))
            assert ray.get(tally.add.remote("a")) == 1
            with pytest.raises(UsageError, match=r"too (large|long)"):
                joined.give(bytes(size))
            assert joined.add("a") == 2
            ray.get(tally.drop.remote("a"))
    with pytest.raises(ValueError, match="it failed"):
        ray.get(tally.add.remote(fail.remote()))
    with pytest.raises(UsageError, match="pickle"):
        tally.add.remote(ray.put("a"), threading.Lock())
    endless = never.remote()
    ray.cancel(tally.add.remote(endless))
    assert ray.get(tally.add.remote("a")) == 1
    ray.cancel(endless, force=True)


def test_a_read_comes_after_a_call_whose_argument_is_late(tally: Handle, clean_world: Any) -> None:
    late = SimulatedObjectRef(clean_world.kernel, "a slow task")
    tally.add.remote(late)
    read = tally.count.remote("a")
    time.sleep(1)
    late.resolve(pickle.dumps("a"))
    assert (ray.get(read), tally.count("a")) == (1, 1)


@pytest.mark.live
@pytest.mark.slow
def test_cancelled_calls_hold_up_nothing(on_ray: str, tally: Handle) -> None:
    for _ in range(10):
        calls = [tally.add.remote("a") for _ in range(31)]
        for call in calls[::2]:
            ray.cancel(call)
        for call in calls[::2]:
            with contextlib.suppress(TaskCancelledError):  # some had been carried out by then
                ray.get(call)
        told = ray.get(calls[1::2], timeout=20)
        assert told == sorted(set(told))


@pytest.mark.slow
def test_an_interrupted_call_holds_up_nothing(tally: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    under_way = tally.add.remote("a")
    monkeypatch.setattr(handle_queue, "DirectCall", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        tally.add.remote("a")
    monkeypatch.undo()
    assert ray.get([under_way, tally.add.remote("a")], timeout=20) == [1, 2]


def test_a_signal_handler_calls_in_the_midst_of_another_call(tally: Handle, monkeypatch: pytest.MonkeyPatch) -> None:
    """Or a ``__del__``. It can not wait for that one."""
    told = []

    def interrupted(*arguments: Any) -> bytes:
        monkeypatch.undo()
        told.extend([tally.add("b"), ray.get(tally.add.remote("b")), tally.add("b")])
        return handle_queue.DirectCall(*arguments)

    monkeypatch.setattr(handle_queue, "DirectCall", interrupted)
    assert ray.get(tally.add.remote("a")) == 1
    assert told == [1, 2, 3]


def test_many_that_make_one_at_once_get_the_same(clean_world: Any) -> None:
    def make() -> int:
        return ray.get(Tally.options(name="one", get_if_exists=True).remote().add.remote("a"))  # type: ignore[no-any-return]

    clients = [in_client(clean_world, make) for _ in range(5)]
    assert sorted(client.result(60) for client in clients) == [1, 2, 3, 4, 5]
    rayrdma.get_actor("one").stop()


@pytest.mark.parametrize(
    ("answering", "memories", "spare"),
    [
        ([3], 3, 0),
        ([1, 1, 1], 3, 1),
        ([1, 1], 3, 0),
        ([2, 1], 3, 0),
        ([1], 3, -1),
        ([], 3, -1),
        ([2, 2, 1], 5, 1),
        ([1] * 5, 5, 2),
    ],
)
def test_it_says_how_many_machines_it_may_lose(answering: list[int], memories: int, spare: int) -> None:
    assert tolerated_node_losses(answering, memories) == spare


@pytest.mark.live
@pytest.mark.versions
@pytest.mark.slow
def test_its_status_is_shown(on_ray: str, tally: Handle, capsys: pytest.CaptureFixture[str]) -> None:
    ray.get(tally.add.remote("a"))
    with tally.join() as joined:
        joined.add("a")
        wait_for(lambda: all(tally.status().replicas.values()), "all replicas to answer, else one passes for joined")
        assert main(["status", "tally"]) == 0
        shown = capsys.readouterr().out
        assert ["joined", "pid", str(os.getpid())] in [line.split() for line in shown.splitlines()]
    assert shown.startswith(f"tally  {__name__}.Tally\n")
    assert ", leader, " in shown
    os.kill(tally.status().leader.pid, signal.SIGKILL)
    assert main(["status", "--json", "--wait", "healthy"]) == 0
    (status,) = json.loads(capsys.readouterr().out)
    assert (status["memories"], sum(map(bool, status["replicas"].values())), status["may_lose"]) == (3, 3, 0)
    assert main(["status", "nobody"]) == 64
    assert capsys.readouterr().err == "rayrdma: no actor is named 'nobody'. Existing actors: tally\n"


def test_a_replica_may_leave_a_large_state_to_the_others(tally: Handle) -> None:
    *_, host = gateways_of("tally").values()
    ray.get(host.hold.remote(False))
    assert (tally.add("a"), ray.get([tally.add.remote("a") for _ in range(9)])[-1]) == (1, 10)
    ray.get(host.hold.remote(True))
    wait_for(lambda: ray.get(host.replicas.remote())[0].applied == tally.status().applied, "it to come back")


SMALL, LARGE = 1 << 20, 1 << 27


@pytest.mark.parametrize(
    ("sizes", "told"),
    [
        ([SMALL, SMALL, SMALL], {}),
        ([LARGE, LARGE, LARGE], {"tally/replica-2": health.LARGE_STATE_BYTES}),
        ([LARGE, LARGE, None], {}),
        ([SMALL, SMALL, None], {"tally/replica-2": True}),
    ],
)
def test_two_replicas_hold_a_large_state(
    sizes: list[int | None], told: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    names, asked = ["tally", "tally/replica-1", "tally/replica-2"], {}
    methods = {name: SimpleNamespace(remote=partial(asked.__setitem__, name)) for name in names}
    hosts = {name: SimpleNamespace(hold=method, leave_if_larger=method) for name, method in methods.items()}
    replicas = {
        name: ReplicaStatus(0, 1, name == "tally", 9, 0.0, (), "", size, 1)
        for name, size in zip(names, sizes, strict=True)
        if size
    }
    monkeypatch.setattr(health, "gateways_of", lambda name: hosts)
    status: Any = SimpleNamespace(replicas=replicas, size=sizes[0])
    health.scale_replicas_to_state("tally", status)
    assert asked == told


@pytest.mark.live
@pytest.mark.versions
def test_each_call_is_carried_out_once_whoever_is_killed(on_ray: str, tally: Handle) -> None:
    """Replicas, the one that leads and takes the calls first, while a hundred of them are under way."""
    done = 0

    def calls() -> list[Any]:
        nonlocal done
        done += 100
        return [tally.add.remote("a") for _ in range(100)]

    assert ray.get(calls()) == list(range(1, 101))
    replicas = [replica for replica in tally.status().replicas.values() if replica]
    replicas.sort(key=lambda replica: not replica.leads)
    for pid in [replica.pid for replica in replicas]:
        answers = calls()
        ray.wait(answers, num_returns=10)
        os.kill(pid, signal.SIGKILL)
        assert ray.get(answers, timeout=60) == list(range(done - 99, done + 1))
    assert ray.get(tally.count.remote("a")) == done


def test_what_was_stopped_is_stopped_for_all(clean_world: Any) -> None:
    assert repr(Tally) == "ReplicatedClass(Tally)"
    tally = Tally.remote()
    joined = tally.join()
    assert joined.add("a") == 1
    threads = clean_world.kernel.process.fibers
    assert "replica" in [thread.name for thread in threads]
    tally.stop()
    with pytest.raises(EnvironmentProblem, match="the actor was stopped, or Ray has shut down on this node"):
        joined.add("a")
    calls = partial(tally.add, "a"), partial(ray.get, tally.add.remote("a"))
    for use in *calls, tally.status, tally.join, tally.upgrade:
        with pytest.raises(ActorDiedError, match=r"^the actor was stopped, or Ray has shut down"):
            use()
    with pytest.raises(ValueError, match="there is no replicated actor 'Tally-"):
        rayrdma.get_actor(f"{tally}".split("'")[1])
    wait_for(lambda: not [thread for thread in threads if thread.name == "replica"], "its replica to end")


def test_who_stops_an_object_twice_ends_no_other_one(clean_world: Any) -> None:
    first = Tally.options(name="tally").remote()
    first.stop()
    second = Tally.options(name="tally").remote()
    first.stop()
    with pytest.raises(ActorDiedError, match=r"^the actor was stopped"):
        first.upgrade()
    wait_for(lambda: len([replica for replica in second.status().replicas.values() if replica]) == 3, "all replicas")
    second.stop()
