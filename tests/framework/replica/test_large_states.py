"""Replicas copy and digest a large state in the background, and still lose nothing and notice every divergence."""

import random
import weakref
from collections import Counter
from itertools import product

import pytest

import rayrdma
from rayrdma.framework.core.consensus.entries import LogShape
from rayrdma.framework.core.consensus.interface import StateTooLarge
from rayrdma.framework.core.consensus.snapshots import Snapshots
from rayrdma.framework.core.consensus.state import ReplicaState
from rayrdma.framework.core.executor.auditor import COMMANDS_PER_LARGE_AUDIT
from rayrdma.framework.core.executor.follower import Follower
from rayrdma.framework.core.executor.stand_alone import StandAloneExecutor
from rayrdma.framework.replica import protocol
from rayrdma.framework.spec import limits
from rayrdma.testing import SimulatedCluster
from rayrdma.testing.world import forks
from tests.framework.core.state_machine.test_large_atomic import Ledger
from tests.simulation.actors import SOURCES

pytestmark = pytest.mark.world
BALLAST_BYTES, ARGUMENT = 3 << 20, bytes(3000)
CALLS_PER_DRAFT = BALLAST_BYTES // 2 // len(ARGUMENT)


class Large:
    def __init__(self):
        self.ballast, self.count, self.hidden = b"", 0, 0

    def grow(self, part=None):
        self.ballast, self.part = bytes(BALLAST_BYTES), part

    def add(self, argument=b"", diverges=False):
        self.hidden = SOURCES["undeclared"]() if diverges else self.hidden
        self.count += 1
        return self.count


def break_forks(world, failure):
    """Make the replicas' forks fail in the named way, or leave them alone for None."""
    fork = protocol.fork_call
    by_failure = {None: fork, "no fork": lambda *_: None, "failed child": lambda _, timeout_s: fork(bytes, timeout_s)}
    world.linker.patch(protocol, "fork_call", by_failure[failure])


class Scene:
    """A large actor, and counts of what its replicas do."""

    def __init__(self, cluster, monkeypatch, **options):
        self.cluster, self.events, self.count = cluster, Counter(), 0
        self.actor = rayrdma.replicated(**options)(Large).options(name="large").remote()
        self.actor.grow()
        self.add(300)
        cluster.advance(1)
        for owner, name in (Snapshots, "take"), (Snapshots, "_adopt_draft"), (ReplicaState, "install"):
            monkeypatch.setattr(owner, name, self._counting(getattr(owner, name)))

    def _counting(self, method):
        return lambda *args: self.events.update([method.__name__]) or method(*args)

    def add(self, calls, argument=b""):
        """Make calls, and return the longest one's duration."""
        longest = 0
        for _ in range(calls):
            self.count, began = self.count + 1, self.cluster.now
            assert self.actor.add(argument) == self.count
            longest = max(longest, self.cluster.now - began)
            self.cluster.advance(0.0005)
        return longest

    @property
    def incarnations(self):
        return {process: replica.incarnation for process, replica in self.cluster._replicas}


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"replicas": 1}], ids=["followers", "alone"])
def test_a_snapshot_is_renewed_without_a_pause(monkeypatch, options):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, **options)
        assert scene.add(3 * CALLS_PER_DRAFT + 200, ARGUMENT) < 0.03
        assert scene.events["take"] == 0
        assert scene.events["_adopt_draft"] >= 2


@pytest.mark.slow
def test_a_leader_that_always_has_a_batch_in_flight_renews_its_snapshot_too(monkeypatch):
    with SimulatedCluster(storage=False, nodes=3) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        cluster.run(*[lambda: [scene.actor.add(ARGUMENT) for _ in range(CALLS_PER_DRAFT * 2 // 3)]] * 4)
        assert scene.events["take"] == 0 < scene.events["_adopt_draft"]


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"pool": "pool"}], ids=["stand-alone", "pooled"])
@pytest.mark.parametrize("diverges", [False, True])
def test_a_state_of_many_objects_is_digested_only_in_the_background(monkeypatch, options, diverges):
    with SimulatedCluster(storage=False) as cluster:
        actor = rayrdma.replicated(**options)(Large).remote()
        actor.grow([])
        cluster.advance(60)
        adopt, outcomes = Follower._adopt, []
        monkeypatch.setattr(Follower, "_adopt", lambda *args: outcomes.append(args[1]) or adopt(*args))
        actor.add(diverges=diverges)
        cluster.advance(5)
        assert not outcomes[0].state
        assert any(outcome.digest_follows for outcome in outcomes)
        assert any(outcome.new_state for outcome in outcomes) == diverges


class Varying(Large):
    def pid(self, keeps=False):
        self.add(diverges=keeps)
        return SOURCES["undeclared"]()

    def hidden_value(self):
        return self.hidden


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"pool": "pool"}], ids=["stand-alone", "pooled"])
@pytest.mark.parametrize("diverges", [None, "before", "meanwhile"])
def test_a_varying_result_is_repaired_whether_or_not_the_state_differs(monkeypatch, options, diverges):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(**options)(Varying).options(name="large").remote()
        actor.grow([])
        cluster.advance(60)
        monkeypatch.setattr(forks, "FORKED_CALL_NS", 10**9)
        actor.pid(keeps=diverges == "before")
        cluster.advance(0.5)
        actor.add(diverges=diverges == "meanwhile")
        actor.pid()
        hidden = actor.hidden_value()
        for _ in range(50):
            cluster.advance(0.1)
        assert "Varying.pid" in actor.status().nondeterministic
        cluster.kill_leader(actor)
        assert actor.hidden_value() == hidden
        cluster.restart()
        assert rayrdma.get_actor("large").hidden_value() == hidden


class Loaded(list):
    def load(self, data):
        self.append(data)
        return len(self)


@pytest.mark.slow
@pytest.mark.parametrize("kills_at", [None, 135, 399])
def test_a_state_that_a_bulk_load_has_made_large_is_never_copied_in_the_foreground(monkeypatch, kills_at):
    take, copied = Snapshots.take, []
    monkeypatch.setattr(Snapshots, "take", lambda *args: copied.append(sum(map(len, args[2]))) or take(*args))
    with SimulatedCluster(storage=False) as cluster:
        actor = rayrdma.replicated()(Loaded).remote()
        cluster.advance(1)
        for count in range(1, 400):
            assert actor.load(bytes(50_000 * (count < 100))) == count
            cluster.advance(0.002)
            if count == kills_at:
                for process, _ in [*cluster._replicas]:
                    cluster._world.kernel.kill(process)
        assert actor.count(bytes(50_000)) == 99
        assert kills_at or max(copied, default=0) < 1 << 20


@pytest.mark.slow
def test_a_small_state_that_is_slow_to_copy_is_never_copied_in_the_foreground(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        monkeypatch.setattr(forks, "FORKED_CALL_NS", 3_000_000_000)
        assert scene.add(2 * CALLS_PER_DRAFT, ARGUMENT * 3) < 0.2
        cluster.advance(5)
        scene.add(300)
        assert scene.events["take"] == 0 < scene.events["_adopt_draft"]


@pytest.mark.slow
def test_a_bulk_load_does_not_wait_for_a_draft_that_it_outruns(monkeypatch):
    monkeypatch.setattr(forks, "FORKED_CALL_NS", 400_000_000)
    monkeypatch.setattr("rayrdma.framework.core.consensus.snapshots.SLOW_COPY_BYTES", BALLAST_BYTES)
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        assert scene.add(2 * CALLS_PER_DRAFT, ARGUMENT * 3) < 0.03
        assert scene.events["take"] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("origin", "replicas"), [*product(["constructor", "one call", "restore"], [1, 3]), ("pool", 3)]
)
def test_the_first_snapshot_of_a_large_state_needs_no_pause(monkeypatch, origin, replicas):
    with SimulatedCluster(storage=origin == "restore") as cluster:
        options, ballast = {"pool": "small"} if origin == "pool" else {"replicas": replicas}, bytes(5 << 20)
        actor = rayrdma.replicated(**options)(Loaded).options(name="a").remote([ballast * (origin == "constructor")])
        actor.load(ballast * (origin != "constructor"))
        if origin == "restore":
            cluster.restart()
        cluster.advance(5)
        actor.load(b"")
        take, copied, longest = Snapshots.take, [], 0
        monkeypatch.setattr(Snapshots, "take", lambda *args: copied.append(sum(map(len, args[2]))) or take(*args))
        for count in range(4, 700):
            began = cluster.now
            assert actor.load(b"") == count
            longest = max(longest, cluster.now - began)
            cluster.advance(0.0005)
        assert max(copied, default=0) < 1 << 20
        assert longest < 0.03


@pytest.mark.slow
@pytest.mark.parametrize("storage", [False, True])
def test_replicas_recover_from_a_snapshot_that_omits_the_initial_state(monkeypatch, storage):
    monkeypatch.setattr(forks, "FORKED_CALL_NS", 10**12)  # no draft replaces that snapshot
    install, bases = ReplicaState.install, []
    monkeypatch.setattr(ReplicaState, "install", lambda *args: bases.append(args[1].base) or install(*args))
    with SimulatedCluster(storage=storage) as cluster:
        actor = rayrdma.replicated()(Loaded).options(name="a").remote([bytes(BALLAST_BYTES)])
        for count in range(2, 1000):
            assert actor.load(count) == count
            cluster.advance(0.0005)
            for process, _ in [*cluster._replicas] * (count % 450 == 0):
                cluster._world.kernel.kill(process)
        assert bases[0] == 0
        assert actor.copy() == [bytes(BALLAST_BYTES), *range(2, 1000)]


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize(("replicas", "nodes"), [(2, 1), (3, 1), (3, 3)])
def test_another_replica_takes_over_a_snapshot_without_serializing_the_state(monkeypatch, fault, replicas, nodes):
    with SimulatedCluster(storage=False, nodes=nodes) as cluster:
        scene, kernel = Scene(cluster, monkeypatch, replicas=replicas), cluster._world.kernel
        scene.add(CALLS_PER_DRAFT + 400, ARGUMENT)
        getattr(kernel, fault)(snapshot_writer(scene))
        scene.add(300)
        # A remote follower may still be behind the snapshot when the leader takes it over, and then makes its own.
        assert scene.events["take"] <= (nodes > 1)
        for process in scene.incarnations:
            kernel.kill(process)
        scene.add(1)
        assert scene.events["install"] > 0


@pytest.mark.slow
@pytest.mark.parametrize(("replicas", "nodes", "seed"), [(1, 3, 0), (1, 3, 1), (1, 3, 3), (3, 1, 0)])
def test_small_calls_cause_a_draft_only_long_after_a_slow_one(monkeypatch, replicas, nodes, seed):
    monkeypatch.setattr(limits, "LogShape", lambda **sizes: LogShape(**sizes | {"ring": 64, "chunks": 12}))
    monkeypatch.setattr(forks, "FORKED_CALL_NS", 1_000_000_000)
    with SimulatedCluster(storage=False, nodes=nodes, seed=seed) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=replicas)

        def complete_a_draft():
            scene.events.clear()
            for _ in range(100):
                scene.add(10)
                cluster.advance(0.2)
                if scene.events["_adopt_draft"]:
                    return scene.events.clear()
            pytest.fail("the snapshot was not renewed")

        for _ in range(2):
            cluster.advance(60)
            complete_a_draft()
        scene.add(800)  # more than all chunks hold
        assert not scene.events
        assert not any(each.replica.snapshots.draft for each in scene.incarnations.values())
        for process in scene.incarnations:
            cluster._world.kernel.kill(process)
        scene.add(1)
        assert scene.events["install"] > 0


def snapshot_writer(scene):
    return max(scene.incarnations, key=lambda process: scene.incarnations[process].replica.snapshots.slot)


@pytest.mark.slow
@pytest.mark.parametrize("idle_s", [0, 10])
@pytest.mark.parametrize("replicas", [1, 2])
def test_a_former_writer_of_snapshots_can_take_over_again(monkeypatch, replicas, idle_s):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=replicas)
        scene.add(CALLS_PER_DRAFT + 400, ARGUMENT)
        for _ in range(3):
            cluster._world.kernel.kill(snapshot_writer(scene))
            cluster.advance(idle_s)
            scene.add(300)
            cluster.advance(10)
        assert scene.events["take"] == 0


@pytest.mark.slow
def test_a_successor_extends_a_snapshot_that_has_exceeded_its_budget(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch)
        scene.add(CALLS_PER_DRAFT + 400, ARGUMENT)
        monkeypatch.setattr(forks, "FORKED_CALL_NS", 10_000_000_000)
        scene.add(2 * CALLS_PER_DRAFT, ARGUMENT * 2)
        cluster._world.kernel.kill(snapshot_writer(scene))
        scene.add(300)
        assert scene.events["take"] == 0


@pytest.mark.slow
def test_the_status_measures_a_large_state_in_the_background(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene, begun, fork = Scene(cluster, monkeypatch), [], StandAloneExecutor.in_background
        scene.add(20, bytes(50_000))
        monkeypatch.setattr(StandAloneExecutor, "in_background", lambda *args: begun.append(1) or fork(*args))
        cluster.advance(60)
        assert scene.actor.status().size == pytest.approx(BALLAST_BYTES, rel=0.01)
        assert begun


@pytest.mark.slow
def test_a_late_measurement_keeps_the_growth_and_yields_to_a_newer_one(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        sessions = next(iter(Scene(cluster, monkeypatch).incarnations.values())).executor
        mark = sessions.size_mark()
        sessions.size += 7
        for _ in range(2):
            sessions.record_earlier_size(mark, 10 * BALLAST_BYTES)
            assert sessions.size == 10 * BALLAST_BYTES + 7


@pytest.mark.slow
def test_a_replica_that_cannot_fork_copies_the_state_itself(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        cluster._world.linker.patch(protocol, "fork_call", lambda function, timeout_s: None)
        scene = Scene(cluster, monkeypatch)
        scene.add(5 * CALLS_PER_DRAFT, ARGUMENT)  # the first snapshot takes batches of twice the state's size
        assert scene.events["take"] > 0 == scene.events["_adopt_draft"]
        for process in scene.incarnations:
            cluster._world.kernel.kill(process)
        scene.add(1)
        assert scene.events["install"] > 0


class Doubling:
    data = b"x"

    def double(self):
        self.data *= 2
        return len(self.data)

    @rayrdma.read
    def size(self):
        return len(self.data)


@pytest.mark.slow
@pytest.mark.parametrize("failure", [None, "no fork"])
def test_a_state_that_doubles_is_refused_before_it_fills_its_node(monkeypatch, failure):
    free_bytes = 48 << 20
    monkeypatch.setattr(limits, "_free_bytes", lambda reserved: max(0, free_bytes - 2 * sizes[-1]))
    sizes = [1]
    with SimulatedCluster() as cluster:
        break_forks(cluster._world, failure)
        actor = rayrdma.replicated(Doubling).options(name="doubling").remote()
        with pytest.raises(StateTooLarge):
            sizes.extend(actor.double() for _ in range(free_bytes.bit_length()))
        assert actor.size() == sizes[-1] == 8 << 20
        cluster.kill_leader(actor)
        assert actor.size() == sizes[-1]
        cluster.restart()
        assert rayrdma.get_actor("doubling").size() == sizes[-1]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_all_replicas_may_be_killed_during_and_after_a_draft(monkeypatch, seed):
    with SimulatedCluster(seed, storage=False) as cluster:
        scene, rng = Scene(cluster, monkeypatch), random.Random(seed)
        for wants_draft in True, False:
            for is_drafting in (True,) if wants_draft else (True, False):
                while any(each.replica.snapshots.draft for each in scene.incarnations.values()) != is_drafting:
                    scene.add(1, ARGUMENT)
            scene.add(rng.choice([0, 95, 103]), ARGUMENT)
            for process in scene.incarnations:
                cluster._world.kernel.kill(process)
            scene.add(1)
        assert scene.events.keys() >= {"_adopt_draft", "install"}


@pytest.mark.slow
def test_a_follower_that_the_ring_has_overtaken_keeps_its_state(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch)
        scene.add(300)
        process, follower = next(
            (process, each)
            for process, each in scene.incarnations.items()
            if not each.replica.leader and each.replica.snapshots.taker != each.process.id
        )
        cluster._world.kernel.pause(process)
        scene.add(700)
        cluster._world.kernel.resume(process)
        cluster.advance(1)
        assert (follower.machine.value.count, scene.events["install"]) == (scene.count, 0)


@pytest.mark.slow
@pytest.mark.parametrize("failure", [None, "no fork", "failed child"])
def test_a_digest_finds_a_divergence_that_no_result_shows(monkeypatch, failure):
    with SimulatedCluster(storage=False) as cluster:
        break_forks(cluster._world, failure)
        scene = Scene(cluster, monkeypatch)
        scene.count = scene.actor.add(diverges=True)
        assert len({each.machine.value.hidden for each in scene.incarnations.values()}) > 1
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(3)
        assert len({each.machine.value.hidden for each in scene.incarnations.values()}) == 1
        assert "Large.add" in " ".join(scene.actor.status().nondeterministic)


@pytest.mark.slow
def test_a_restarted_replica_compares_its_digest_before_it_leads(monkeypatch):
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        scene.count = scene.actor.add(diverges=True)
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(1)
        cluster.kill_leader(scene.actor)
        for _ in range(3):
            with pytest.raises(rayrdma.StateDiverged):
                scene.add(1)
            cluster.advance(1)


@pytest.mark.slow
def test_long_entries_reach_the_followers_while_the_interpreter_exits(monkeypatch):
    monkeypatch.setattr(weakref.finalize, "_shutdown", True)  # as after weakref's exit handler
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch)
        scene.add(60, ARGUMENT)
        cluster.advance(1)
        assert {each.machine.value.count for each in scene.incarnations.values()} == {scene.count}


@pytest.mark.slow
def test_a_hung_child_does_not_block_the_ring_for_long(monkeypatch):
    monkeypatch.setattr("rayrdma.framework.core.consensus.state.DRAFT_SPARE_BYTES", 1 << 18)
    with SimulatedCluster(storage=False) as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        monkeypatch.setattr(forks, "FORKED_CALL_NS", 10**12)
        assert scene.add(3 * CALLS_PER_DRAFT, ARGUMENT) < 1
        assert scene.events["take"] > 0


@pytest.mark.slow
def test_a_replica_that_ignores_background_digests_is_caught(monkeypatch):
    monkeypatch.setattr(Follower, "_result_of", lambda follower, deferred: 1)
    with pytest.raises((AssertionError, rayrdma.UsageError), match=r"== 1|different states"):
        test_a_digest_finds_a_divergence_that_no_result_shows(monkeypatch, None)


@pytest.mark.slow
@pytest.mark.parametrize("diverges", [False, True])
def test_a_restore_checks_a_background_digest(monkeypatch, diverges):
    with SimulatedCluster() as cluster:
        scene = Scene(cluster, monkeypatch, replicas=1)
        cluster.advance(10)  # an idle snapshot is stored, and the next one is not due before the restart
        scene.count = scene.actor.add(diverges=diverges)
        scene.add(COMMANDS_PER_LARGE_AUDIT)
        cluster.advance(0.4)
        scene.add(1)
        cluster.restart()
        if diverges:
            with pytest.raises(rayrdma.RayrdmaError, match="different state"):
                scene.add(1)
        else:
            scene.add(1)


@pytest.mark.slow
def test_atomic_replicas_agree_through_rollbacks_audits_and_failovers():
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(atomic=True)(Ledger).options(name="ledger").remote()
        for number in range(1, COMMANDS_PER_LARGE_AUDIT + 400):
            assert actor.add(ARGUMENT[:2000]) == number
            cluster.advance(0.001)
            if number % 40 == 0:
                with pytest.raises(KeyError):
                    actor.fail()
            if number == COMMANDS_PER_LARGE_AUDIT + 300:
                cluster.kill_leader(actor)
        assert not actor.status().nondeterministic
        cluster.restart()
        assert actor.add() == number + 1
