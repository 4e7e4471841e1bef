"""Each assertion has a mutant that fails it. The failure restarts the replica, and fails the simulation."""

import re
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import ray

import rayrdma
from rayrdma.framework.core.consensus.invariants import InvariantBroken
from rayrdma.framework.core.consensus.leader import Leader
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.sessions import Sessions
from rayrdma.framework.core.state_machine.outbox import Outbox
from rayrdma.framework.replica import journaler
from rayrdma.framework.storage.journal_writer import JournalWriter
from rayrdma.laboratory.log_harness.reconfiguration import MovingLog
from rayrdma.laboratory.log_harness.replicated_log import RegisterSessions, ReplicatedLog
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.simulator.explore.hunt import hunt
from rayrdma.testing import SimulatedCluster
from tests.schedules import schedules
from tests.simulation.mutants.mutant import Mutant, _sources
from tests.simulation.runner import run_seed
from tests.simulation.test_execution_rules import install

PATCHES = read_patches(Path(__file__).with_name("assertions.diff"))
"""The header of each has its scenarios, and a pattern for the start of the assertion's message."""
pytestmark = pytest.mark.world


class Notes:
    def __init__(self):
        self.items = []

    def add(self, item):
        assert item, "the item is empty"
        self.items.append(item)

    def forward(self, other, item):
        rayrdma.send(other.add, item)

    @rayrdma.read
    def get(self):
        return self.items


def create(name, pool=None):
    return rayrdma.replicated(pool=pool)(Notes).options(name=name).remote()


def calls(cluster, pool=None):
    sender = create("sender", pool)
    sender.add("call")
    sender.get()
    cluster.advance(0.5)
    sender.forward(create("receiver", pool), "message")
    cluster.advance(0.5)


def failover(cluster):
    notes = create("notes")
    notes.add("before")
    cluster.kill_leader(notes)
    notes.add("after")


class AsyncNotes(Notes):
    async def add(self, item):
        super().add(item)


def repeat(cluster):
    notes = rayrdma.replicated(AsyncNotes).options(name="notes").remote()
    for _ in range(2):
        notes.add.options(call_id="first")("call")


SCENARIOS = {"calls": calls, "pool": partial(calls, pool="pool"), "failover": failover, "repeat": repeat}


class Ended(BaseException):
    """Ends a scenario whose mutant would keep its replicas restarting until a call times out."""


def run_until_a_crash(scenario):
    with SimulatedCluster() as cluster, suppress(Ended):
        kernel = cluster._world.kernel

        def poll():
            if kernel.crashes:
                kernel.interrupt(kernel.main, Ended())
            else:
                kernel.call_later(0.01, poll)

        poll()
        scenario(cluster)


@pytest.mark.parametrize(
    ("patch", "scenario"),
    [(patch, scenario) for patch in PATCHES for scenario in patch.told_by.split()],
    ids=lambda value: getattr(value, "name", value),
)
@pytest.mark.sampled
def test_a_mutant_fails_its_assertion_and_the_simulation(patch, scenario, monkeypatch):
    install(Mutant(patch.name, "", patch.edits), monkeypatch)
    with pytest.raises(rayrdma.EnvironmentProblem, match=rf"InvariantBroken\('{patch.name}"):
        run_until_a_crash(SCENARIOS[scenario])


def test_every_assertion_has_a_mutant():
    messages = re.findall(r'(?:fail_assertion|InvariantBroken)\(\s*f?"(.*)"', "".join(_sources().values()))
    examples = [re.sub(r"\{.*?\}", "1", message) for message in messages]
    assert len(examples) == len(PATCHES)
    assert [each for each in examples if not any(re.match(patch.name, each) for patch in PATCHES)] == []


def fail_once(patch, owner, name, applies=lambda: True):
    original = getattr(owner, name)
    failures = ["X1: injected"]

    def replacement(*args):
        if failures and applies():
            raise InvariantBroken(failures.pop())
        return original(*args)

    patch(owner, name, replacement)


def is_storage_thread():
    return journaler.threading.current_thread().name == "storage"


SITES = {
    "leader": (Leader, "begin_slot"),
    "follower": (Replica, "apply"),
    "sessions": (Sessions, "_apply_command"),
    "outbox": (Outbox, "_assert_invariants"),
    "inline write": (JournalWriter, "store", lambda: not is_storage_thread()),
    "storage thread": (JournalWriter, "store", is_storage_thread),
}


@pytest.mark.parametrize("pool", [None, "pool"])
@pytest.mark.parametrize("site", SITES)
@pytest.mark.sampled
def test_a_failed_assertion_restarts_one_replica_and_no_caller_notices(site, pool, monkeypatch):
    monkeypatch.setattr(journaler, "MAX_INLINE_WRITE_S", -1 if site == "storage thread" else 10)
    with SimulatedCluster() as cluster:
        notes = create("notes", pool)
        notes.add("before")
        cluster.advance(1)
        before = {replica: replica.incarnation for _, replica in cluster._replicas}
        fail_once(cluster._world.linker.patch, *SITES[site])
        notes.add("call")
        notes.forward(notes, "message")
        cluster.advance(4)
        (restarted,) = (replica for replica in before if replica.incarnation is not before[replica])
        assert restarted.incarnation.running
        assert "broke rule X1: injected" in restarted.last_error
        assert notes.get() == ["before", "call", "message"]
        cluster._world.kernel.crashes.pop()


@ray.remote
def echo(item):
    return item


class Fetcher(Notes):
    def fetch(self, item):
        with suppress(Exception):
            self.add(ray.get(echo.remote(item)))


class AsyncFetcher(Fetcher):
    async def fetch(self, item):
        super().fetch(item)


@pytest.mark.sampled
@pytest.mark.parametrize("cls", [Fetcher, AsyncFetcher])
def test_a_method_that_waits_for_a_broken_journal_runs_again(cls):
    with SimulatedCluster() as cluster:
        notes = rayrdma.replicated(flush_seconds=100)(cls).options(name="notes").remote()
        notes.fetch("first")
        cluster.advance(1)
        notes.add("unstored")
        started = cluster.now
        fail_once(cluster._world.linker.patch, JournalWriter, "store")
        notes.fetch("second")
        assert notes.get() == ["first", "unstored", "second"]
        assert cluster.now < started + 10
        assert "in fetch" in "".join(traceback.format_exception(cluster._world.kernel.crashes.pop()[1]))


@pytest.mark.slow
def test_a_restart_that_fails_an_assertion_is_retried():
    with SimulatedCluster() as cluster:
        notes = create("notes")
        notes.add("before")
        cluster.advance(1)
        replicas = [replica for _, replica in cluster._replicas]
        fail_once(cluster._world.linker.patch, *SITES["leader"])
        fail_once(cluster._world.linker.patch, Replica, "run")
        notes.add("after")
        cluster.advance(4)
        assert all(replica.incarnation.running for replica in replicas)
        assert len(cluster._world.kernel.crashes) == 2
        cluster._world.kernel.crashes.clear()


@pytest.mark.sampled
@pytest.mark.parametrize("pool", [None, "pool"])
def test_the_assertion_of_a_method_is_its_result(pool):
    with SimulatedCluster() as cluster:
        with pytest.raises(AssertionError, match="the item is empty"):
            create("notes", pool).add("")
        cluster.advance(1)
        assert not any(replica.last_error for _, replica in cluster._replicas)


def test_a_failed_assertion_fails_a_seed_of_the_workload(monkeypatch):
    fail_once(monkeypatch.setattr, *SITES["leader"])
    assert "InvariantBroken: X1: injected" in run_seed(53).report


@pytest.mark.slow
@pytest.mark.parametrize("log", [ReplicatedLog, MovingLog])
def test_the_assertions_hold_under_the_schedules_of_the_laboratory(log, monkeypatch):
    monkeypatch.delattr(RegisterSessions, "fail_assertion")
    assert not hunt(log, schedules(20), "swarm").findings
