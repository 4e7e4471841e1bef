"""Ordinary Python in a replicated method either works across failovers and restores, or fails loudly."""

import logging
import random
import sys
import threading
import time
import uuid
from functools import cached_property, partial
from itertools import count
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
import ray

import rayrdma
from rayrdma import StateDiverged, UsageError
from rayrdma.framework.core.consensus.leader import MAX_RING_BLOB_BYTES
from rayrdma.framework.core.state_machine.methods import by_state_methods
from rayrdma.testing import SimulatedCluster

PROCESS = vars(time)["perf_counter_ns"]()
"""A value that differs between simulated processes, because each imports this module. The hook cannot see why."""
IDS = count(1)
HUGE = 17 << 20
POOLS = pytest.mark.parametrize("pool", [None, "pool"], ids=["alone", "pooled"])
pytestmark = pytest.mark.world


class Notes:
    def __init__(self, padding=0, jobs=()):
        self.items, self.padding, self.waiting = [], bytes(padding), set(jobs)

    def add(self, item):
        self.items.append(item)
        return item

    def add_ticket(self):
        return self.add(uuid.uuid4().hex)

    def add_deadline(self, seconds):
        return self.add(time.time() + seconds)

    def alive(self):
        return [until for until in self.items if until > time.time()]

    def next_job(self):
        return self.waiting.pop()

    def write(self, path, text):
        with open(path, "a") as file:
            print(text, file=file)
        return self.add(text)

    def add_process(self):
        return self.add(PROCESS)

    def add_process_quietly(self):
        self.add(PROCESS)

    def add_process_if(self, condition):
        self.add(PROCESS if condition else 0)

    def process(self):
        return PROCESS

    def long_process(self):
        self.items.append(PROCESS)
        return [PROCESS] * 100

    @rayrdma.by_state
    def add_declared(self):
        rayrdma.send(self.add, "later", after=60)
        return self.add(PROCESS)

    def add_through_declared(self):
        return self._fetch()

    @rayrdma.by_state
    def _fetch(self):
        return self.add(PROCESS)

    def tell(self, other):
        return other.add(PROCESS)

    def zone(self):
        import colorsys

        return self.add((ZoneInfo("UTC").key, colorsys.ONE_THIRD))

    def shout(self):
        print("printed")
        logging.getLogger("notes").warning("logged")

    def measure(self, tags):
        hits = ray.util.metrics.Metric("hits", tag_keys=("site",))
        hits._metric = SimpleNamespace(record=lambda value, tags: sys.stdout.write("recorded\n"))
        hits._record(1, tags)

    def nap(self, seconds):
        time.sleep(seconds)
        return time.time()

    def grow(self, size):
        self.padding = bytes(size)

    @rayrdma.by_state
    def load(self, size):
        self.padding = bytes(size)

    def next_id(self):
        return next(IDS)

    def reseed(self):
        random.seed(7)

    @rayrdma.read
    def sample(self):
        return random.random()

    @cached_property
    def seen(self):
        return []

    def see(self):
        self.seen.append(PROCESS)
        return self.seen

    @rayrdma.read
    def get(self):
        return self.items


@pytest.fixture(params=[1, 3], ids=["one node", "three nodes"])
def cluster(request):
    with SimulatedCluster(seed=47, nodes=request.param) as cluster:
        yield cluster


def create(pool=None, name="notes", *args, **options):
    return rayrdma.replicated(pool=pool, **options)(Notes).options(name=name).remote(*args)


def assert_lasts(cluster, notes, expected):
    """Check the state after a failover, and after a restore."""
    cluster.kill_leader(notes)
    assert notes.get() == expected
    cluster.restart()
    assert notes.get() == expected


@pytest.mark.sampled
@POOLS
def test_an_expired_lease_stays_expired(cluster, pool):
    notes = create(pool)
    notes.add_deadline(3)
    assert len(notes.alive()) == 1
    cluster.advance(3.5)
    cluster.kill_leader(notes)
    assert (notes.alive(), notes.status().nondeterministic) == ([], {})


@pytest.mark.sampled
@POOLS
def test_an_id_that_was_handed_out_stays_known(cluster, pool):
    notes = create(pool)
    tickets = [notes.add_ticket() for _ in range(3)]
    assert (len(set(tickets)), notes.status().nondeterministic) == (3, {})
    assert_lasts(cluster, notes, tickets)


@pytest.mark.sampled
@POOLS
def test_each_job_of_a_set_is_handed_out_once(cluster, pool):
    jobs = [f"job {number}" for number in range(40)]
    notes, given = create(pool, "notes", 0, jobs), []
    for fault in partial(cluster.kill_leader, notes), cluster.restart, partial(cluster.kill_leader, notes), int:
        given += [notes.next_job() for _ in range(10)]
        fault()
    assert sorted(given) == sorted(jobs)


@pytest.mark.sampled
@POOLS
def test_a_call_appends_one_line_to_a_file(cluster, pool, tmp_path, caplog):
    notes, path = create(pool), tmp_path / "results"
    for text in "ab":
        notes.write(str(path), text)
    assert notes.status().nondeterministic.keys() == {"Notes.write"}
    assert_lasts(cluster, notes, ["a", "b"])
    assert path.read_text() == "a\nb\n"
    assert sum("Notes.write opens a file" in message for message in caplog.messages) == 1


@pytest.mark.sampled
@POOLS
def test_an_import_or_a_time_zone_is_no_file_access(cluster, pool):
    notes = create(pool)
    notes.zone()
    assert notes.status().nondeterministic == {}


@pytest.mark.sampled
@POOLS
def test_output_appears_once(cluster, pool, capsys, caplog):
    notes = create(pool)
    notes.shout()
    assert_lasts(cluster, notes, [])
    assert (capsys.readouterr().out.count("printed"), caplog.messages.count("logged")) == (1, 1)


@pytest.mark.sampled
def test_a_metric_is_recorded_once_and_validated_by_every_replica(cluster, capsys):
    notes = create(None)
    notes.measure({"site": "a"})
    with pytest.raises(ValueError, match="Missing value for tag"):
        notes.measure({})
    assert_lasts(cluster, notes, [])
    assert (capsys.readouterr().out.count("recorded"), notes.status().nondeterministic) == (1, {})


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("method", ["add_declared", "add_through_declared"])
def test_a_declared_method_needs_no_follower(cluster, pool, method):
    notes = create(pool)
    items = [getattr(notes, method)(), notes.add(1)]
    assert notes.status().nondeterministic == {}
    assert_lasts(cluster, notes, items)
    cluster.advance(70)
    assert notes.get() == items + ["later"] * (method == "add_declared")


@pytest.mark.slow
def test_large_states_do_not_fill_the_ring(cluster):
    notes = create(None, "notes", 1 << 20)
    before, items = notes.status().applied, [notes.add_declared() for _ in range(20)]
    assert notes.status().applied - before >= 20 * (1 << 20) * 256 / MAX_RING_BLOB_BYTES
    assert_lasts(cluster, notes, items)


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("method", ["add_process", "add_process_quietly", "long_process"])
@pytest.mark.parametrize("padding", [0, 200_000])
def test_a_follower_that_disagrees_is_repaired_within_a_second(cluster, pool, method, padding):
    notes = create(pool, "notes", padding)
    cluster.advance(3)
    getattr(notes, method)()
    cluster.advance(1)
    status, items = notes.status(), notes.get()
    assert status.nondeterministic.keys() == {f"Notes.{method}"}
    assert not any(replica.trouble for replica in status.replicas.values())
    getattr(notes, method)()
    assert_lasts(cluster, notes, items * 2)


@pytest.mark.slow
@POOLS
def test_a_rare_divergence_of_the_state_alone_is_found_by_an_audit_and_then_named(cluster, pool):
    notes = create(pool, "notes", 200_000)
    cluster.advance(3)
    for found in "Notes.add or Notes.add_process_if", "Notes.add_process_if":
        for _ in range(9):
            notes.add(0)
            notes.add_process_if(False)
        cluster.advance(1)
        notes.add(0)
        notes.add_process_if(True)
        cluster.advance(1)
        assert found in notes.status().nondeterministic
    assert_lasts(cluster, notes, notes.get())


@pytest.mark.slow
@pytest.mark.parametrize("padding", [2 << 20, HUGE])
def test_a_large_state_is_repaired_with_a_warning(cluster, caplog, padding):
    notes = create(None, "notes", padding)
    notes.add(0)
    items = [0, notes.add_process()]
    cluster.advance(5)
    status = notes.status()
    assert any(
        "Notes.add_process is not deterministic" in each and "only the leader" in each for each in caplog.messages
    )
    assert status.whole
    items.append(notes.add_process())
    assert_lasts(cluster, notes, items)


@pytest.mark.slow
@POOLS
def test_a_result_of_a_large_state_may_vary_too(cluster, pool):
    notes = create(pool, "notes", 2 << 20)
    assert notes.process() == notes.process()
    cluster.advance(3)  # for the digest in the background
    assert_lasts(cluster, notes, [])


@pytest.mark.slow
def test_a_varying_result_of_a_huge_state_makes_its_method_run_once(cluster):
    notes = create(None, "notes", HUGE)
    notes.process()
    cluster.advance(3)
    notes.process()
    assert ([*notes.status().nondeterministic], notes.status().whole) == (["Notes.process"], True)
    cluster.kill_leader(notes)
    assert notes.get() == []


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [1, 3])
def test_verify_works_on_a_huge_state(replicas):
    with SimulatedCluster() as cluster:
        notes = create(None, "notes", HUGE, verify=True, replicas=replicas)
        items = [notes.add(1), notes.add_process(), notes.add(2)]
        cluster.advance(3)
        cluster.restart()
        assert notes.get() == items


@pytest.mark.slow
@pytest.mark.parametrize("padding", [0, 2 << 20])
def test_a_state_that_has_just_become_huge_is_repaired(cluster, padding):
    notes = create(None, "notes", padding)
    for size in *[padding] * 6, HUGE:
        notes.grow(size)
    items = [notes.add_process()]
    cluster.advance(5)
    assert notes.status().whole
    assert_lasts(cluster, notes, items)


@pytest.mark.slow
def test_accepting_a_huge_state_is_no_call_of_a_method(cluster):
    notes = create(None, "notes", HUGE)
    notes.add(1)
    rayrdma.accept_state(notes)
    assert_lasts(cluster, notes, [1])


class Cached(Notes):
    @cached_property
    def guard(self):
        return threading.local()

    def __getstate__(self):
        return {name: value for name, value in vars(self).items() if name not in ("guard", "seen")}

    def use_caches(self):
        return self.add((self.guard is not None, len(self.seen)))


@pytest.mark.sampled
@POOLS
def test_a_cached_property_that_is_not_pickled_is_not_compared(cluster, pool):
    notes = rayrdma.replicated(pool=pool)(Cached).options(name="notes").remote()
    items = [notes.use_caches(), notes.use_caches(), notes.add_process()]
    cluster.advance(2)
    assert notes.status().nondeterministic.keys() == {"Cached.add_process"}
    assert_lasts(cluster, notes, items)


@pytest.mark.sampled
def test_a_state_that_becomes_slow_to_copy_causes_one_warning(cluster, tmp_path, caplog):
    notes = create()
    notes.write(str(tmp_path / "file"), "a")
    notes.grow(2 << 20)
    for text in "bc":
        notes.write(str(tmp_path / "file"), text)
    assert sum("each call of Notes.write pickles 2.1 MB" in message for message in caplog.messages) == 1


@pytest.mark.slow
def test_a_declared_method_may_leave_a_huge_state(cluster):
    notes = create()
    notes.load(HUGE)
    cluster.kill_leader(notes)
    notes.load(HUGE)
    assert notes.status().copied_bytes["Notes.load"] > HUGE


@pytest.mark.sampled
@POOLS
def test_a_batch_holds_one_large_state(cluster, pool):
    notes = create(pool, "notes", 10_000)
    notes.add_declared()
    before = notes.status().applied
    ray.get([notes.add_declared.remote() for _ in range(20)])
    assert notes.status().applied - before >= 20


@pytest.mark.sampled
@POOLS
def test_a_cached_property_that_a_command_changes_is_verified(cluster, pool):
    notes = create(pool, verify=True)
    notes.add(0)
    cluster.advance(3)
    seen = notes.see()
    cluster.kill_leader(notes)
    assert notes.see()[:1] == seen


def test_an_override_is_declared_if_it_calls_the_declared_method():
    class Child(Notes):
        def add_declared(self):
            return super().add_declared()

        def load(self, size):
            pass

    assert by_state_methods(Child) == {"add_declared", "add_through_declared", "_fetch"}


@pytest.mark.sampled
@POOLS
def test_a_global_counter_is_refused(cluster, pool):
    with pytest.raises(rayrdma.UsageError, match="changes the global IDS, which is not replicated; keep the value in"):
        create(pool).next_id()


@pytest.mark.sampled
def test_a_read_cannot_draw_from_a_seeded_generator(cluster):
    notes = create()
    notes.reseed()
    with pytest.raises(rayrdma.UsageError, match="cannot draw from random, which the actor has seeded"):
        notes.sample()


@pytest.mark.sampled
def test_all_actors_of_a_transaction_are_repaired(cluster):
    first, second = create("pool"), create("pool", "second")
    items = [first.tell(second)]
    cluster.advance(3)
    assert_lasts(cluster, second, items)


@pytest.mark.sampled
@POOLS
def test_a_result_may_vary_if_the_state_does_not(cluster, pool):
    notes = create(pool)
    assert len({notes.process() for _ in range(20)}) == 1
    assert_lasts(cluster, notes, [])
    assert notes.status().nondeterministic == {}


@pytest.mark.sampled
@POOLS
@pytest.mark.parametrize("padding", [0, 2 << 20])
def test_with_verify_an_acknowledged_result_survives_at_once(cluster, pool, padding):
    notes = create(pool, "notes", padding, verify=True)
    notes.add(0)
    cluster.advance(3)
    items = [notes.get()[0], notes.add(1), notes.add_process()]
    assert_lasts(cluster, notes, items)


@pytest.mark.sampled
def test_with_verify_a_single_replica_logs_its_state(cluster):
    notes = create(verify=True, replicas=1, machines=1)
    began, items = cluster.now, [notes.add_process() for _ in range(5)]
    assert cluster.now - began < 0.1
    assert_lasts(cluster, notes, items)


@pytest.mark.slow
def test_if_no_replica_can_reproduce_a_call_then_calls_fail_until_the_state_is_accepted(cluster):
    notes = create(replicas=1, machines=1)
    acknowledged = notes.add_process()
    cluster.kill_leader(notes)
    for call in notes.get, partial(notes.add, 1):
        with pytest.raises(
            StateDiverged, match=r"replaying Notes\.add_process returns .*rayrdma\.accept_state\("
        ) as raised:
            call()
        assert str(acknowledged) in str(raised.value)
    assert "Notes.add_process" in notes.status().leader.trouble
    assert not notes.status().whole
    rayrdma.accept_state(notes)
    (accepted,) = notes.get()
    assert accepted != acknowledged
    assert_lasts(cluster, notes, [accepted, notes.add_process()])


@pytest.mark.sampled
@POOLS
def test_the_clock_does_not_go_back_within_a_batch(cluster, pool):
    notes = create(pool)
    times = ray.get([notes.nap.remote(seconds) for seconds in (0, 0.05, 0.05, 0)])
    assert times == sorted(times)  # as floats, two readings that are one tick apart can be equal
    assert times[-1] - times[0] >= 0.1


@pytest.mark.sampled
def test_accept_state_needs_a_handle(cluster):
    with pytest.raises(UsageError, match="takes the handle of one actor, not 'notes'"):
        rayrdma.accept_state("notes")
