"""Rules O1 to O3: a method's calls and their references, through failovers and restores."""

import asyncio
import pickle
import socket
import sys

import pytest
import ray
from ray.exceptions import (
    ActorDiedError,
    ActorUnavailableError,
    RayTaskError,
    TaskCancelledError,
    WorkerCrashedError,
)

import rayrdma
from rayrdma.framework.core.coroutines import tail
from rayrdma.framework.core.state_machine import context
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import (
    Account,
    Async,
    Bank,
    Office,
    Plain,
    apply,
    check_identities,
    check_system_errors,
    create,
    double,
)

in_any_actor = pytest.mark.parametrize("options", [{}, {"atomic": True}, {"pool": "pool"}, {"verify": True}], ids=str)


@pytest.fixture
def cluster():
    with SimulatedCluster() as cluster:
        yield cluster


@pytest.mark.slow
def test_a_waiting_call_outlasts_any_traffic(cluster, monkeypatch):
    async def takes_a_ticket(self):
        ticket = self.kept = self.kept + 1
        return ticket, await double.remote(ticket, 60)

    monkeypatch.setattr(tail, "MAX_TAIL_COMMANDS", 20)
    actor = create(Async, 0)
    job = actor.wait.remote(takes_a_ticket)
    ray.get([actor.run.remote(bool) for _ in range(100)])
    assert actor.status().tasks.awaiting == {"wait awaits double": 1}
    assert actor.status().messages.receivers == [("double", 1, "")]
    cluster.kill_leader(actor)
    assert ray.get(job) == (1, 2)
    assert not actor.status().nondeterministic


@pytest.mark.sampled
@in_any_actor
def test_calls_to_a_plain_actor_arrive_once_and_in_order(cluster, options):
    office = Office.remote()
    actor = create(Plain, office, name="it", **options)
    for numbers in range(10), range(10, 20):
        ray.get([actor.run.remote(lambda self, n: bool(self.kept.note.remote(n)), n) for n in numbers])
        cluster.advance(2)
        cluster.kill_leader(actor)
    assert ray.get(office.noted.remote()) == [*range(20)]
    assert not actor.status().nondeterministic


@pytest.mark.sampled
@in_any_actor
@pytest.mark.parametrize("restarts", [False, True])
def test_references_in_the_state_are_settled_after_a_failure(cluster, options, restarts):
    def chains(self, account):
        first = double.remote(ray.put(3), 2)
        paid = account.add_later.remote(double.remote(first))
        return {first: "first", apply.remote(lambda refs: ray.get(refs), [first, paid]): "both"}

    actor = create(Plain, name="it", **options)
    actor.keep(chains, create(Account, name="account"))
    cluster.restart() if restarts else cluster.kill_leader(actor)
    cluster.advance(15)
    with pytest.raises(ZeroDivisionError):  # an atomic actor replays the results
        actor.run(lambda self: 1 / 0)
    assert {name: ray.get(ref) for ref, name in actor.get().items()} == {"first": 6, "both": [6, 112]}
    assert actor.status().messages.due == 0


def test_a_call_that_is_rolled_back_never_starts(cluster):
    office = Office.remote()
    with pytest.raises(ZeroDivisionError):
        create(Plain, office, atomic=True).run(lambda self: (self.kept.note.remote(1), 1 / 0))
    cluster.advance(2)
    assert ray.get(office.noted.remote()) == []


def test_a_call_waits_for_its_command_to_be_stored(cluster):
    office = Office.remote()
    actor = create(Plain, office, name="it", flush_seconds=60)
    actor.run(bool)
    cluster._world.disk.slow(5)
    actor.run.remote(lambda self: bool(self.kept.note.remote(1)))
    cluster.advance(3)
    assert ray.get(office.noted.remote()) == []
    cluster._world.disk.slow(0)
    cluster.advance(10)
    assert ray.get(office.noted.remote()) == [1]


def test_a_later_call_waits_behind_one_whose_argument_is_missing(cluster):
    def calls(self, office, account):
        return asyncio.gather(office.note.remote(account.add_later.remote(1)), office.note.remote("later"))

    office = Office.remote()
    assert create(Async).wait(calls, office, create(Account)) == [1, 2]
    assert ray.get(office.noted.remote()) == [101, "later"]


@pytest.mark.parametrize("retries", [0, -1])
def test_a_failover_repeats_only_what_allows_retries(cluster, retries):
    async def calls(self):
        refs = self.kept.note.remote("a", 3), double.options(max_retries=retries).remote(1, 3)
        return [*map(type, await asyncio.gather(*refs, return_exceptions=True))]

    office = Office.options(max_task_retries=retries).remote()
    actor = create(Async, office)
    result = actor.wait.remote(calls)
    cluster.advance(1)
    cluster.kill_leader(actor)
    assert ray.get(result) == ([int, int] if retries else [ActorUnavailableError, WorkerCrashedError])
    assert (ray.get(office.noted.remote()) == ["a"]) == (not retries)


def test_a_leader_that_steps_down_delivers_its_results(cluster):
    actor = create(Async, Office.remote())
    first = actor.wait.remote(lambda self: self.kept.note.remote("a", 2))
    cluster.advance(0.5)
    with actor.join(leads=True):
        assert ray.get(first) == 1
        second = actor.wait.remote(lambda self: self.kept.note.remote("b", 2))
        cluster.advance(0.5)
    assert ray.get(second) == 2


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.slow
def test_transfers_conserve_money_through_kills_a_lost_node_and_a_restart(seed):
    with SimulatedCluster(seed, nodes=4) as cluster:
        accounts = [create(Account, name=name) for name in "ab"]
        bank, world = create(Bank, accounts, name="bank"), cluster._world
        faults = [*(lambda each=each: cluster.kill_leader(each) for each in (bank, *accounts))]
        node = world.ray.actor_processes()["bank/memory-1"].node
        faults += [lambda: world.lose_node(node), cluster.restart]
        for number, fault in enumerate(faults):
            for entry in range(4 * number, 4 * number + 4):
                bank.transfer.remote(entry, 1 + entry % 2)
            started, finished = bank.progress()
            assert len(started) > len(finished)
            cluster.advance(0.3 * seed)
            fault()
        cluster.advance(15)
        assert bank.progress() == ([*range(20)], [*range(20)])
        books = [account.books() for account in accounts]
        assert [(money, sorted(entries)) for money, entries in books] == [(110, [*range(20)]), (90, [*range(20)])]


@pytest.mark.slow
def test_a_background_task_continues_after_a_restore(cluster):
    async def charges(self, account):
        await account.add.remote(-10)
        return await account.add.remote(await double.remote(1, 5))

    account, actor = create(Account, name="account"), create(Async, name="it")
    actor.keep(lambda self, account: asyncio.create_task(charges(self, account)), account)
    cluster.advance(1)
    cluster.restart()
    assert actor.wait(lambda self: self.kept) == 92


@pytest.mark.slow
def test_actors_await_each_other_and_themselves(cluster):
    async def bounces(self, count, *actors):
        return count and 1 + await actors[0].wait.remote(bounces, count - 1, *actors[1:], actors[0])

    first, second = create(Async), create(Async)
    assert first.wait(bounces, 6, first, second) == 6


@pytest.mark.sampled
@pytest.mark.parametrize("cls", [Plain, Async])
def test_a_result_waits_for_its_references_and_the_actor_does_not(cluster, cls):
    actor = create(cls, "free")
    result = actor.run.remote(lambda self: apply.options(num_returns=2).remote(divmod, double.remote(7, 5), 4))
    assert (actor.run(lambda self: self.kept), ray.wait([result], timeout=1)[0]) == ("free", [])
    cluster.kill_leader(actor)
    assert ray.get(ray.get(result)) == [3, 2]
    outer = create(Async, actor).wait(lambda self: self.kept.run.remote(lambda _: double.remote(4)))
    assert ray.get(outer) == 8


@pytest.mark.sampled
@pytest.mark.parametrize("how", ["direct", "remote", "async", "constructor"])
def test_a_nested_object_ref_outlives_its_cluster(cluster, how):
    refs = [double.remote("a", 2), ray.put(5), apply.remote(int, "x")]
    actor = create(Plain, refs if how == "constructor" else None, name="it")
    if how == "async":
        cluster.run(actor.keep.call_async(lambda self, refs: refs, refs))
    elif how != "constructor":
        (actor.keep if how == "direct" else actor.keep.remote)(lambda self, refs: refs, refs)
    actor.run(bool)
    cluster.restart()
    assert ray.get(actor.get()[:2]) == actor.run(lambda self: ray.get(self.kept[:2])) == ["aa", 5]
    with pytest.raises(ValueError, match="invalid literal"):
        ray.get(actor.get()[2])


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda self: apply.remote(int, "x"), ValueError),
        (lambda self: double.remote(apply.remote(int, "x")), ValueError),
        (lambda self: self.kept.add.remote(apply.remote(int, "x")), ValueError),
        (lambda self: self.kept.add_later.remote(-500), ValueError),
        (lambda self: apply.remote(sys.exit), WorkerCrashedError),
        (lambda self: apply.remote(lambda: (each for each in "a")), TypeError),
    ],
)
def test_an_error_is_raised_as_in_ray(cluster, call, error):
    actor = create(Async, create(Account))
    with pytest.raises(error) as raised:
        ray.get(actor.wait.remote(call))
    assert isinstance(raised.value, RayTaskError)
    cluster.kill_leader(actor)
    assert not actor.status().nondeterministic


def test_calls_are_cancelled(cluster):
    async def cancels(self):
        slow = self.kept.add_later.remote(1, seconds=1000)
        refs = double.remote(1, 1000), self.kept.add.remote(slow), slow
        await asyncio.sleep(1)
        for ref in refs:
            ray.cancel(ref)
        return [*map(type, await asyncio.gather(*refs, return_exceptions=True))], await self.kept.add.remote(0)

    assert create(Async, create(Account)).wait(cancels) == ([TaskCancelledError] * 3, 100)


def test_stopping_either_actor_ends_the_wait(cluster):
    account = create(Account)
    actor = create(Async, account)
    for stopped, call in (
        (account, lambda self: self.kept.add_later.remote(1, 0, 99)),
        (actor, lambda _: double.remote(1, 99)),
    ):
        result = actor.wait.remote(call)
        cluster.advance(1)
        stopped.stop(delete=True)
        with pytest.raises(ActorDiedError):
            ray.get(result, timeout=10)


def test_a_result_beyond_the_size_limit_becomes_an_error(cluster):
    actor = create(Plain, state_bytes=50_000)
    actor.keep(lambda self: apply.remote(bytes, 200_000))
    cluster.advance(2)
    with pytest.raises(rayrdma.UsageError, match=r"its result was discarded: .*state_bytes"):
        ray.get(actor.get())


def test_pending_calls_count_towards_the_limit_on_messages(cluster, monkeypatch):
    monkeypatch.setattr(context, "MAX_PENDING_MESSAGES", 5)
    actor = create(Plain)
    assert actor.run(lambda self: sum(ray.get(double.remote(1)) for _ in range(10))) == 20
    actor.keep(lambda self: [double.remote(1, 99) for _ in range(5)])
    with pytest.raises(rayrdma.UsageError, match="already has 5 pending"):
        actor.keep(lambda self: double.remote(1))


def test_a_socket_across_a_wait_is_named(cluster):
    async def connects(self):
        with socket.socket() as connection:
            ray.get(double.remote(1))
            return await double.remote(1), connection.fileno()

    with pytest.raises(rayrdma.UsageError, match=r"the variable connection in .* do not keep it across an await"):
        create(Async).wait(connects)


@pytest.mark.slow
def test_an_upgrade_keeps_pending_references_and_the_coroutines_that_await_them(cluster):
    class Newer(Async):
        def version(self):
            return 2

    actor = create(Async)
    actor.keep(lambda self: double.remote(1, 20))
    waiting = actor.wait.remote(lambda self: double.remote(2, 5))
    actor.upgrade(Newer)
    assert ray.get(waiting) == 4
    assert (actor.version(), actor.wait(lambda self: self.kept)) == (2, 2)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("method", "function", "text"),
    [
        ("look", lambda self: double.remote(1), "remove @rayrdma.read"),
        ("look", lambda self: ray.get(self.kept), "remove @rayrdma.read"),
        ("look", lambda self: self.kept, "cannot return the reference of an unfinished call"),
        ("run", lambda self: pickle.dumps(self.kept), "pass it as an argument"),
        ("run", lambda self: rayrdma.send(self.run, self.kept), "pass it to .remote"),
        ("run", lambda self: create(Plain), "cannot create a replicated actor"),
    ],
)
def test_what_cannot_work_is_refused(cluster, method, function, text):
    actor = create(Plain)
    actor.keep(lambda self: double.remote(1, 99))
    with pytest.raises(rayrdma.UsageError, match=text):
        getattr(actor, method)(function)


def test_a_cancellation_ends_the_wait_for_a_reference_in_the_result(cluster):
    result = create(Plain).run.remote(lambda self: double.remote(1, 100))
    cluster.advance(1)
    ray.cancel(result)
    with pytest.raises(TaskCancelledError):
        ray.get(result, timeout=20)


def test_a_reference_keeps_its_identity(cluster):
    check_identities(create(Async))


@pytest.mark.parametrize("is_direct", [False, True])
def test_the_first_wait_for_a_nested_reference_and_long_ones_are_reported(cluster, caplog, is_direct):
    def warnings_after(ref):
        arguments = lambda self, refs: None, [ref]
        actor.run(*arguments) if is_direct else ray.get([actor.run.remote(*arguments)])
        return caplog.text.count("waits for an ObjectRef inside its arguments")

    actor = create(Plain)
    assert warnings_after(ray.put(1)) == 0
    assert [warnings_after(double.remote(1, seconds)) for seconds in (1, 1, 30)] == [1, 1, 2]


def test_a_message_is_not_retried_for_a_system_error_of_its_own(cluster, tmp_path):
    check_system_errors(create(Plain), tmp_path / "installed", cluster.advance)
