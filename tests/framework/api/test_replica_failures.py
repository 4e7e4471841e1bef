"""An actor outlasts the failure of its replicas, also with a large state or a method that ends its process."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from typing import Any

import pytest
import ray

import rayrdma
from rayrdma.framework.api.decorator import Handle
from rayrdma.framework.core.serde.calls import MethodError
from rayrdma.framework.spec.status import ReplicaStatus
from rayrdma.model.errors import UsageError
from rayrdma.system.process import omega
from tests.leftovers import wait_for
from tests.simulated import in_client


@rayrdma.replicated()
class Rolling:
    def __init__(self) -> None:
        self.last = 0

    def count(self) -> None:
        self.last += 1

    def roll(self) -> None:
        self.last = omega.os.getpid()  # the framework's `os` returns the simulated pid


@rayrdma.replicated(replicas=2, state_bytes=8 << 20)
class Store:
    def __init__(self, size: int = 0) -> None:
        self.data = [bytes(size)]

    def put(self, data: bytes) -> None:
        self.data.append(data)

    @rayrdma.read
    def size(self) -> int:
        return sum(map(len, self.data))

    def last(self) -> bytes:
        return self.data[-1]

    def leave(self) -> None:
        raise SystemExit

    def end(self) -> None:
        os._exit(1)


@pytest.fixture
def store(clean_world: Any) -> Iterator[Handle]:
    store = Store.options(name="store").remote()
    yield store
    store.stop()


@pytest.mark.slow
def test_a_large_state_is_brought_back(store: Handle) -> None:
    with pytest.raises(UsageError, match=r"the state would take 9\d+ bytes, but the limit is 8388608: .* state_bytes"):
        Store.options(name="larger").remote(9_000_000)
    with store.join(leads=True) as joined:
        joined.put(bytes(3_000_000))
        assert len(ray.get(store.last.remote())) == 3_000_000
        for _ in range(15):
            joined.put(bytes(200_000))
        for _ in range(1_100):  # more slots than the ring has, so a new replica needs a snapshot
            joined.put(b".")
        replicas = wait_for(lambda: known(store), "the replicas to answer")
        for replica in replicas:
            os.kill(replica.pid, signal.SIGKILL)
    wait_for(lambda: known(store), "the replicas to come back")
    assert ray.get(store.size.remote()) == 6_001_100


@pytest.mark.slow
def test_nothing_is_lost_or_done_twice_when_leaders_die_while_it_grows(clean_world: Any) -> None:
    """The state grows past the size at which only one follower takes snapshots, and shrinks again."""
    log = Log.remote()
    for part in range(120):
        assert log.append(part, bytes(40_000)) == part + 1
        if part % 40 == 20:
            leader = wait_for(lambda: log.status().leader, "somebody to lead")
            os.kill(leader.pid, signal.SIGKILL)
    assert log.parts() == list(range(120))
    assert log.clear() == 120
    assert log.append(0, b"") == 1
    log.stop()


@rayrdma.replicated()
class Log:
    def __init__(self) -> None:
        self.entries: list[tuple[int, bytes]] = []

    def append(self, part: int, data: bytes) -> int:
        self.entries.append((part, data))
        return len(self.entries)

    def clear(self) -> int:
        count = len(self.entries)
        self.entries.clear()
        return count

    @rayrdma.read
    def parts(self) -> list[int]:
        return [part for part, _ in self.entries]


@pytest.mark.slow
def test_whoever_leads_may_be_stopped_and_no_method_ends_it(store: Handle, clean_world: Any) -> None:
    with pytest.raises(MethodError, match="SystemExit"):
        ray.get(store.leave.remote())
    with store.join(leads=True) as joined:  # it leaves, and its process lives on
        joined.put(b".")
    leads = threading.Event()

    def lead(store: Handle) -> None:
        joined = store.join(leads=True)
        joined.put(bytes(600_000))
        wait_for(lambda: joined.status().leads, "it to lead")
        leads.set()
        threading.Event().wait()

    leading = in_client(clean_world, lead, store).process
    assert leads.wait(60)
    clean_world.kernel.pause(leading)
    try:
        # These results exceed the capacity for results that their caller has not acknowledged.
        answers = ray.get([store.last.remote() for _ in range(40)], timeout=30)
    finally:
        clean_world.kernel.kill(leading)
    assert set(map(len, answers)) == {600_000}


def test_a_call_that_kills_its_process_is_refused_and_the_actor_survives(clean_world: Any) -> None:
    store = Store.remote(5)
    with pytest.raises(UsageError, match=r"Store\.end was aborted and changed nothing, because it crashed its process"):
        ray.get(store.end.remote())
    assert store.size() == 5
    store.stop()


def known(store: Handle) -> list[ReplicaStatus]:
    """Return the replicas' statuses if all of them respond."""
    replicas = [replica for replica in store.status().replicas.values() if replica is not None]
    return replicas if len(replicas) == 2 else []


def test_a_method_that_depends_on_its_process_is_named(clean_world: Any) -> None:
    def replicas() -> list[ReplicaStatus]:
        return [replica for replica in rolling.status().replicas.values() if replica is not None]

    rolling = Rolling.options(name="rolling").remote()
    wait_for(lambda: len(replicas()) == 3, "all replicas")  # a replica that starts later may copy another's state
    with rolling.join() as joined:
        joined.count()
        joined.roll()
        found = wait_for(lambda: rolling.status().nondeterministic, "a follower to see it")
        assert found == {"Rolling.roll": "is not deterministic, because a replica could not reproduce it"}
        joined.roll()
        wait_for(lambda: not any(replica.trouble for replica in replicas()), "the repair")
    rolling.stop()
