"""Callers do not wait for the check of a costly state, and what such a check would have found is still found."""

import dataclasses
from contextlib import nullcontext

import pytest

import rayrdma
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.executor import deferred_digest
from rayrdma.framework.core.executor.deferred_digest import DeferredDigest
from rayrdma.framework.core.executor.executor import Executor
from rayrdma.framework.core.executor.follower_trials import FollowerTrials
from rayrdma.framework.core.executor.savepoint import Savepoint
from rayrdma.framework.core.read_only.read_checks import ReadChecks
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.model.errors import UsageError
from rayrdma.testing import SimulatedCluster
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world
KINDS = {"stand-alone": {}, "atomic": {"atomic": True}, "pooled": {"pool": "pool"}}
each_kind = pytest.mark.parametrize("options", KINDS.values(), ids=KINDS)


@dataclasses.dataclass
class Record:
    number: int


class Table:
    shared = 0

    def __init__(self):
        self.rows, self.ballast, self.free, self.kept = [], b"", None, []

    def fill(self, rows, kilobytes=0):
        self.rows += map(Record, range(rows))
        self.ballast = bytes(1000 * kilobytes)

    def open(self):
        self.free = {*range(100)}

    def take(self, really=True):
        self.kept.append(next(map(set.pop, [self.free])) if really else None)  # the hook sees no call from map

    def count(self):
        self.kept.append(len(self.rows))

    def stamp(self):
        self.kept.append(SOURCES["undeclared"]())

    def inflate(self):
        self.ballast = bytes(2_000_000)

    def clear(self):
        self.rows, self.ballast = [], b""

    def keep(self, spoils):
        self.kept = [(number for number in range(3))] if spoils else []

    def vary(self):
        return SOURCES["undeclared"]()

    def spoil(self):
        self.kept = [(number for number in range(3))]

    def share(self):
        type(self).shared += 1
        return self.shared

    @rayrdma.read
    def get(self):
        return self.kept


def filled(cluster, options, kilobytes=0, has_set=False):
    actor = rayrdma.replicated(**options)(Table).options(name="table").remote()
    actor.fill(1500, kilobytes)
    if has_set:
        actor.open()
    cluster.advance(2)
    return actor


def spy(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **kwargs: calls.append(args) or method(*args, **kwargs))
    return calls


@each_kind
def test_the_leader_neither_copies_nor_digests_a_costly_state_for_a_call(monkeypatch, options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options, has_set=True)
        savepoints, dry_runs = spy(monkeypatch, Savepoint, "__init__"), spy(monkeypatch, ActorMachine, "try_read")
        monkeypatch.setattr(ReadChecks, "check_in_background", lambda *args: None)  # no caller waits for a fork
        outcomes = spy(monkeypatch, Executor, "_with_sample")
        for _ in range(2):
            for _ in range(4):
                actor.count()
                actor.get()
            cluster.kill_leader(actor)
        assert (savepoints, dry_runs) == ([], [])
        assert [outcome.state for _, outcome, *_ in outcomes] == [0] * 4


@each_kind
def test_a_new_leader_continues_the_count_of_a_method(monkeypatch, options):
    with SimulatedCluster(storage=False) as cluster:
        actor = rayrdma.replicated(**options)(Table).remote()
        for _ in range(5):
            actor.count()
        cluster.kill_leader(actor)
        samples = spy(monkeypatch, Executor, "_try")
        tried = []
        for _ in range(4):
            actor.count()
            tried.append(len(samples))
        assert tried == [0, 0, 1, 1]


def test_a_new_leader_knows_how_much_a_method_adds(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {}, kilobytes=2000)
        cluster.kill_leader(actor)
        calls = spy(monkeypatch, Executor, "_with_sample")
        actor.fill(0)
        assert [attempt.info.bytes_per_call > 2_000_000 for *_, attempt, _ in calls] == [True]


@pytest.mark.parametrize(
    "options",
    [*KINDS.values(), {"replicas": 2}, {"replicas": 1}, {"verify": True}],
    ids=[*KINDS, "two replicas", "one replica", "verified"],
)
@pytest.mark.parametrize(("kilobytes", "earlier_calls"), [(0, 0), (0, 7), (1500, 0)])
@pytest.mark.parametrize("kills", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_dependence_on_the_order_of_a_set_is_found_and_survives_a_restore(options, kilobytes, earlier_calls, kills):
    with SimulatedCluster() as cluster:
        actor = filled(cluster, options, kilobytes, has_set=True)
        for _ in range(earlier_calls):
            actor.take(False)
        actor.take()
        if kills:
            cluster.kill_leader(actor)
        kept = actor.get()
        cluster.advance(3)
        assert [*actor.status().nondeterministic] == ["Table.take"]
        cluster.restart()
        assert rayrdma.get_actor("table").get() == kept


def test_the_state_of_every_pooled_actor_that_has_run_the_method_meanwhile_is_logged(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        actors = [rayrdma.replicated(pool="pool")(Table).remote() for _ in range(7)]
        for actor in actors:
            actor.fill(700)
            actor.open()
        cluster.advance(3)
        logged = spy(monkeypatch, Executor, "_log_state")
        for actor in actors:
            actor.take()
        cluster.advance(3)
        assert len({ids for _, ids in logged}) == len(actors)
        reports = spy(monkeypatch, Executor, "receive_report")
        cluster.advance(3)
        assert reports == []


@each_kind
def test_a_call_is_tried_while_a_varying_result_awaits_its_repair(options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options, has_set=True)
        actor.vary()
        actor.take()
        cluster.advance(3)
        assert "Table.take" in actor.status().nondeterministic


def test_a_follower_that_has_missed_the_due_calls_tries_the_next_one():
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {"replicas": 2}, has_set=True)
        for _ in range(4):
            actor.take(False)
        for _ in range(600):  # so that the new follower starts from a snapshot
            actor.count()
        cluster.kill_leader(actor)
        actor.count()
        cluster.advance(10)
        trials = []
        cluster._world.linker.patch(FollowerTrials, "_conclude", lambda _, info, result: trials.append(info.method))
        actor.take()
        cluster.advance(1)
        assert trials == ["take"]


@pytest.mark.parametrize("diverges", [False, True])
def test_a_follower_waits_for_its_digest_only_before_it_leads(monkeypatch, diverges):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {})
        leader = actor.status().leader.pid
        is_ready = DeferredDigest.is_ready
        with monkeypatch.context() as patch:
            is_leaders = property(lambda self: SOURCES["undeclared"]() == leader and is_ready.fget(self))
            patch.setattr(DeferredDigest, "is_ready", is_leaders)
            (actor.stamp if diverges else actor.count)()
            results = spy(patch, DeferredDigest, "result")
            cluster.advance(2)
            assert len(results) == 1  # the leader's
            cluster.kill_leader(actor)
            with pytest.raises(rayrdma.StateDiverged) if diverges else nullcontext():
                actor.get()
            assert len(results) > 1
        rayrdma.accept_state(actor)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("slow", [0, 1])
def test_a_follower_that_is_still_comparing_lets_the_other_one_lead(monkeypatch, nodes, slow):
    with SimulatedCluster(storage=False, nodes=nodes) as cluster:
        actor = filled(cluster, {})
        status = actor.status()
        followers = [replica.pid for replica in status.replicas.values() if replica.pid != status.leader.pid]
        slow_pid = followers.pop(slow)
        is_ready = DeferredDigest.is_ready
        with monkeypatch.context() as patch:
            is_fast = property(lambda self: SOURCES["undeclared"]() != slow_pid and is_ready.fget(self))
            patch.setattr(DeferredDigest, "is_ready", is_fast)
            actor.count()
            cluster.advance(2)
            cluster.kill_leader(actor)
            assert actor.get() == [1500]
            assert [actor.status().leader.pid] == followers


def test_only_the_leader_measures_a_costly_state_and_followers_adopt_its_size(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {})
        pickles = spy(monkeypatch, deferred_digest, "dump_state")
        actor.inflate()
        cluster.advance(2)
        sizes = {replica.incarnation.executor.measured_size("") for _, replica in cluster._replicas}
        assert len(pickles) == len(sizes) == 1
        assert sizes.pop() > 2_000_000


@each_kind
def test_a_deterministic_method_beside_a_set_is_not_blamed(options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options, has_set=True)
        for _ in range(9):
            actor.count()
        cluster.advance(3)
        assert not actor.status().nondeterministic


@each_kind
@pytest.mark.parametrize("kilobytes", [0, 1500])
@pytest.mark.parametrize("kills", [False, True])
def test_an_unchecked_first_call_that_cannot_be_pickled_is_reported_and_repaired(options, kilobytes, kills, caplog):
    with SimulatedCluster() as cluster:
        actor = filled(cluster, options, kilobytes)
        actor.spoil()
        if kills:
            cluster.kill_leader(actor)
        cluster.advance(5)
        assert "a call has stored a value that cannot be pickled" in caplog.text
        with pytest.raises(UsageError, match=r"an earlier call has stored a value.*kept"):
            actor.count()
        actor.__ray_call__(setattr, "kept", [])
        actor.count()
        cluster.advance(3)
        cluster.restart()
        assert rayrdma.get_actor("table").get() == [1500]


@each_kind
def test_an_unchecked_first_call_that_differs_on_each_replica_is_repaired_promptly(options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options)
        for _ in range(40):  # these audits use up the budget
            actor.count()
            cluster.advance(0.3)
        actor.stamp()
        kept = actor.get()
        cluster.advance(2)
        assert "Table.stamp" in str(actor.status().nondeterministic)
        cluster.kill_leader(actor)
        assert actor.get() == kept


@each_kind
def test_calls_fail_if_the_leader_dies_before_such_a_call_is_audited(options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options)
        actor.stamp()
        cluster.kill_leader(actor)
        with pytest.raises(rayrdma.StateDiverged, match=r"two replays of .*Table\.stamp"):
            actor.get()
        rayrdma.accept_state(actor)
        kept = actor.get()
        cluster.advance(5)
        assert "Table.stamp" in str(actor.status().nondeterministic)
        cluster.kill_leader(actor)
        assert actor.get() == kept


@each_kind
def test_a_call_that_was_refused_as_too_large_is_refused_again(options):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {**options, "state_bytes": 1_000_000})
        for _ in range(4):
            with pytest.raises(StateTooLarge):
                actor.inflate()


def test_a_change_of_a_class_attribute_is_refused_although_the_call_has_no_savepoint():
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {})
        with pytest.raises(UsageError, match=r"Table\.share was not executed, because it changes Table\.shared"):
            actor.share()


@each_kind
@pytest.mark.parametrize("kilobytes", [0, 2000])
def test_a_state_that_has_shrunk_is_checked_again(options, kilobytes):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, options)
        for _ in range(2):
            actor.clear()
        actor.keep(False)
        actor.fill(1500, kilobytes)
        cluster.advance(60)
        actor.clear()
        cluster.advance(60)
        with pytest.raises(UsageError, match="pickle"):
            actor.keep(True)


def test_a_comparison_outlasts_an_audit_whose_result_is_never_logged(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        actor = filled(cluster, {})
        ready_pids = [actor.status().leader.pid]
        is_ready = DeferredDigest.is_ready
        with monkeypatch.context() as patch:
            is_early = property(lambda self: SOURCES["undeclared"]() in ready_pids and is_ready.fget(self))
            patch.setattr(DeferredDigest, "is_ready", is_early)
            actor.stamp()
            cluster.advance(2)
            ready_pids.clear()
            actor.count()
            cluster.advance(2)
            cluster.kill_leader(actor)
            with pytest.raises(rayrdma.StateDiverged):
                actor.get()
        rayrdma.accept_state(actor)
