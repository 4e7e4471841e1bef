"""Rules O4 to O6, and ``@rayrdma.local``: what only the leader does."""

import asyncio
import sqlite3
import time

import pytest
import ray
from ray.exceptions import ActorDiedError, GetTimeoutError

import rayrdma
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.serde.calls import error_in, pack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import Account, Async, Office, Plain, apply, create, double
from tests.simulation import patching


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"verify": True}], ids=str)
def test_no_replica_or_restore_repeats_a_blocking_call(cluster, options, caplog):
    office, actor = Office.remote(), create(Plain, 0, name="it", **options)
    for _ in range(2):
        actor.keep(lambda self, office: self.kept + ray.get(double.remote(office.note.remote("a"))), office)
        cluster.kill_leader(actor)
    assert ray.get(office.noted.remote()) == ["a", "a"]
    cluster.restart()
    assert actor.get() == 6
    assert caplog.text.count("a failover during it can repeat the calls") == 2  # once for each leader


def test_a_blocking_call_overtakes_none_and_repeats_no_earlier_one(cluster):
    office = Office.remote()
    actor = create(Plain, office)
    ray.get(actor.run.remote(bool))
    for number in range(5):
        actor.run.remote(lambda self, number: bool(self.kept.note.remote(number)), number)
    last = actor.run.remote(lambda self: ray.get(self.kept.note.remote("last", 3)))
    cluster.advance(1)
    cluster.kill_leader(actor)
    ray.get(last)
    notes = ray.get(office.noted.remote())
    assert (notes[:5], {*notes[5:]}) == ([*range(5)], {"last"})


@pytest.mark.slow
def test_references_that_a_blocking_method_holds_in_variables_are_settled(cluster):
    def takes_one(self):
        refs, self.kept = self.kept, None
        ready, self.kept = ray.wait(refs)
        return ray.get(ready)

    actor = create(Plain, name="it")
    actor.keep(lambda self: [double.remote(seconds, seconds) for seconds in (20, 10)])
    cluster.restart()
    assert actor.run(takes_one) == [20]
    cluster.advance(15)
    assert ray.get(actor.get()) == [40]


def test_a_rollback_after_a_blocking_wait_loses_no_result(cluster):
    actor = create(Plain, atomic=True)
    actor.keep(lambda self: double.remote(1, 2))
    with pytest.raises(ZeroDivisionError):
        actor.run(lambda self: ray.get(self.kept) / 0)
    cluster.advance(1)
    assert ray.get(actor.get()) == 2


def test_a_wait_ends_at_its_timeout_or_at_the_first_failure(cluster):
    actor = create(Plain)
    with pytest.raises(GetTimeoutError):
        actor.run(lambda self: ray.get(double.remote(1, 99), timeout=1))
    with pytest.raises(ValueError, match="invalid literal"):
        actor.run(lambda self: ray.get([double.remote(1, 99), apply.remote(int, "x")]))
    assert cluster.now < 20


def polls(self, call):
    ref = call(self)
    while not ray.wait([ref], timeout=0)[0]:
        time.sleep(0.001)
    return ray.get(ref)


def test_one_poll_is_no_effect_and_a_polling_loop_ends(cluster):
    actor = create(Plain, create(Account))
    assert actor.run(lambda self: ray.wait([double.remote(1)], timeout=0)[0]) == []
    assert not actor.status().nondeterministic
    assert actor.run(polls, lambda self: double.remote(1)) == 2
    with pytest.raises(rayrdma.UsageError, match="await it in an async method"):
        actor.run(polls, lambda self: self.kept.add.remote(1))


@pytest.mark.sampled
@pytest.mark.parametrize(("pool", "remedy"), [(None, "await it in an async method"), ("pool", "without pool=")])
def test_a_refused_wait_does_not_make_its_call(cluster, pool, remedy):
    account = create(Account)
    actor = create(Plain, account, pool=pool)
    with pytest.raises(rayrdma.UsageError, match=remedy):
        actor.run(lambda self: ray.get(self.kept.add.remote(1)))
    cluster.advance(2)
    assert (account.books(), actor.status().messages.due) == ((100, []), 0)


@pytest.mark.slow
def test_coroutines_block_beside_others_that_wait(cluster):
    async def mixes(self, number):
        first = await double.remote(number, number)
        second = ray.get(double.remote(first))
        await asyncio.sleep(1)
        return ray.get(double.remote(second)) + await double.remote(1)

    actor = create(Async)
    results = [actor.wait.remote(mixes, number) for number in (1, 2, 5)]
    cluster.advance(2.5)
    cluster.kill_leader(actor)
    assert ray.get(results) == [10, 18, 42]


@pytest.mark.sampled
@pytest.mark.parametrize("options", [{}, {"name": "room"}, {"name": "room", "lifetime": "detached"}], ids=str)
def test_an_actor_is_created_once_and_ends_with_its_creator(cluster, options):
    def creates(self):
        office = Office.options(**options).remote(double.remote(1))
        ray.get(office.note.remote("attempt", 2))
        return office

    actor = create(Plain)
    created = actor.keep.remote(creates)
    cluster.advance(1.5)
    cluster.kill_leader(actor)
    ray.get(created)
    office = actor.get()
    assert ray.get(office.noted.remote())[:3] == [2, "attempt", "attempt"]
    actor.stop(delete=True)
    if "lifetime" in options:
        assert ray.get(office.noted.remote())
    else:
        with pytest.raises(ActorDiedError):
            ray.get(office.noted.remote())


def test_a_name_is_taken_until_its_actor_is_killed(cluster):
    def replaces(self):
        ray.kill(ray.get_actor("room"))
        return ray.get(Office.options(name="room").remote("new").noted.remote())

    actor = create(Plain)
    actor.keep(lambda self: Office.options(name="room").remote())
    with pytest.raises(ValueError, match="already taken"):
        actor.keep(lambda self: Office.options(name="room").remote())
    assert actor.run(replaces) == ["new"]


def test_in_a_new_cluster_a_handle_finds_only_a_named_actor(cluster):
    actor = create(Async, [Office.remote(), Office.options(name="office").remote()], name="it")
    cluster.restart()
    for index, remedy in enumerate(["replace the handle", "create one named 'office'"]):
        with pytest.raises(ActorDiedError, match=remedy):
            actor.wait(lambda self, index: self.kept[index].noted.remote(), index)
    office = Office.options(name="office").remote("new")
    assert actor.wait(lambda self: self.kept[1].noted.remote()) == ["new"]
    assert actor.get()[1] == office


class Connection(sqlite3.Connection):
    __del__ = sqlite3.Connection.close  # otherwise its warning fails whichever test collects it


class Ledger(Async):
    @rayrdma.local
    def database(self):
        return sqlite3.connect(self.kept, isolation_level=None, check_same_thread=False, factory=Connection)

    def add(self, text):
        self.database.execute("create table if not exists notes (text)")
        return self.database.execute("insert into notes values (?)", (text,)).lastrowid, self.database.total_changes


def test_each_leader_creates_its_connection_once(cluster, tmp_path):
    ledger = create(Ledger, str(tmp_path / "notes.db"))
    assert [ledger.add("a"), ledger.add("b")] == [(1, 1), (2, 2)]
    cluster.kill_leader(ledger)
    assert ledger.add("c") == (3, 1)
    assert ledger.status().nondeterministic == {"Ledger.add": "uses the local property database"}
    with pytest.raises(rayrdma.UsageError, match=r"Ledger\.kept cannot be copied.*@rayrdma\.step"):
        ledger.keep(lambda self: self.database)


@pytest.mark.parametrize("key", [b"", bytes(16)])
def test_a_command_that_a_release_has_refused_is_refused_in_its_replay(cluster, key):
    machine = ActorMachine(Plain())
    result = machine.call("keep", pack((lambda self: double.remote(1),)), Moment(1, 1, key=key))
    assert "cannot call Ray, because every replica would repeat the call; use rayrdma.send" in error_in(result)
    assert machine.outbox.pending_count == 0


def test_a_local_dict_is_not_copied_with_a_coroutine(cluster):
    class Caching:
        @rayrdma.local
        def cache(self):
            return {}

        async def fill(self):
            cache = self.cache
            cache["value"] = await double.remote(1)

    with pytest.raises(rayrdma.UsageError, match="read that property again after each await"):
        create(Caching).fill()


def test_a_failover_repeats_only_the_method_that_is_blocking(cluster):
    office = Office.remote()
    actor = create(Plain, office)
    calls = [actor.run.remote(lambda self, n: ray.get(self.kept.note.remote(n, 1)), n) for n in range(6)]
    cluster.advance(4.5)
    cluster.kill_leader(actor)
    ray.get(calls)
    assert ray.get(office.noted.remote()) == [0, 1, 2, 3, 4, 4, 5]


@pytest.mark.slow
def test_a_new_leader_stores_its_snapshot_before_a_method_blocks(cluster):
    actor = create(Plain, name="it", flush_seconds=50)
    assert actor.run(lambda self: ray.get(double.remote(1))) == 2
    for _ in range(2 * patching.current("limits.POOL_SHAPE").ring):  # the followers drop batches that are not stored
        actor.keep(bool)
    cluster.kill_leader(actor)
    assert actor.run(lambda self: ray.get(double.remote(2))) == 4
