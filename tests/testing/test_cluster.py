"""`rayrdma.testing`, as a user sees it."""

import asyncio
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from datetime import timedelta

import pytest
import ray

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster
from tests.cli.command import ROOT


@rayrdma.replicated
class Account:
    def __init__(self, balance=0):
        self.amount = balance

    def add(self, amount):
        self.amount += amount
        return self.amount

    def set(self, amount):
        self.amount = amount

    def add_later(self, receiver, amount, seconds):
        rayrdma.send(receiver, amount, after=seconds)

    @rayrdma.read
    def balance(self):
        return self.amount


def test_the_plain_class_needs_no_cluster():
    assert Account.__wrapped__(2).add(3) == 5


@pytest.mark.sampled
@pytest.mark.simulated_cluster(seeds=6, faults=True)
def test_callers_do_not_notice_the_faults(simulated_cluster):
    account = Account.remote()
    assert [account.add(1) for _ in range(100)] == list(range(1, 101))
    assert ray.get([account.add.remote(1) for _ in range(20)]) == list(range(101, 121))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_an_actor_survives_its_leader_and_a_power_loss(nodes):
    with SimulatedCluster(nodes=nodes) as cluster:
        account, unnamed = Account.options(name="a").remote(), Account.remote()
        account.add(1)
        leader = account.status().leader.pid
        cluster.kill_leader(account)
        assert account.add(1) == 2
        assert account.status().leader.pid != leader
        cluster.restart()
        assert rayrdma.get_actor("a").add(1) == 3
        assert account.balance() == 3
        with pytest.raises(ray.exceptions.ActorDiedError):
            unnamed.add(1)


def test_without_storage_a_restart_loses_named_actors():
    with SimulatedCluster(storage=False) as cluster:
        rayrdma.Counter("hits").add()
        cluster.restart()
        assert rayrdma.Counter("hits").add() == 1


@pytest.mark.slow
def test_timers_fire_in_virtual_time(simulated_cluster):
    account = Account.remote()
    account.add_later(account.add, 5, 100)
    simulated_cluster.advance(99)
    assert account.balance() == 0
    simulated_cluster.advance(2)
    assert account.balance() == 5


@pytest.mark.slow
def test_transactions_and_primitives_work(simulated_cluster):
    first, second = (Account.options(name=name, pool="bank").remote(10) for name in "ab")
    jobs = rayrdma.Queue(name="jobs")
    jobs.put("job")
    rayrdma.transaction((first.add, -3), (second.add, 3))
    simulated_cluster.kill_leader(first)
    simulated_cluster.kill_leader(jobs)
    assert (first.balance(), second.balance(), jobs.get()) == (7, 13, "job")


def race(seed):
    async def deposit():
        await account.set.call_async(await account.balance.call_async() + 1)

    with SimulatedCluster(seed) as cluster:
        account = Account.remote()
        account.set(0)
        cluster.run(deposit(), deposit())
        return account.balance(), cluster.now


@pytest.mark.slow
def test_the_seed_decides_the_interleaving():
    outcomes = [race(seed) for seed in range(12)]
    assert {balance for balance, _ in outcomes} == {1, 2}
    assert [race(seed) for seed in range(3)] == outcomes[:3]


def test_run_returns_results_in_order_and_raises_the_first_error(simulated_cluster):
    account, jobs = Account.remote(7), rayrdma.Queue()
    assert simulated_cluster.run(account.balance.call_async(), lambda: "done", jobs.get, lambda: jobs.put(1)) == [
        *(7, "done", 1, None)
    ]
    with pytest.raises(TypeError):
        simulated_cluster.run(asyncio.Event().wait(), jobs.get, lambda: account.add("text"))
    jobs.put(2)
    assert jobs.get() == 2


@pytest.mark.slow
def test_a_deadlock_says_who_waits_for_what(simulated_cluster):
    a, b = rayrdma.Lock("a"), rayrdma.Lock("b")

    def forwards():
        with a:
            time.sleep(1)
            with b:
                pass

    def backwards():
        with b:
            time.sleep(1)
            with a:
                pass

    with pytest.raises(Deadlock, match=r"forwards \(test_cluster.py:\d+\) waits in .*'b'.*; backwards .*'a'"):
        simulated_cluster.run(forwards, backwards)
    with pytest.raises(Deadlock, match=r"waits in Queue.get"):
        rayrdma.Queue().get()

    async def forever():
        await asyncio.Event().wait()

    with pytest.raises(Deadlock, match=r"forever \(test_cluster.py:\d+\) waits in Event.wait"):
        simulated_cluster.run(forever())


@pytest.mark.slow
def test_a_wait_that_will_end_is_no_deadlock(simulated_cluster):
    jobs, account = rayrdma.Queue(), Account.remote()
    with pytest.raises(ray.util.queue.Empty):
        jobs.get(timeout=100)
    account.add_later(jobs.put, "late", 100)
    assert jobs.get() == "late"
    assert simulated_cluster.run(asyncio.sleep(100, "slept"), jobs.qsize) == ["slept", 0]


def test_a_handle_is_refused_after_its_block():
    with SimulatedCluster() as cluster:
        account, counter = Account.remote(), rayrdma.Counter()
        add, ref = account.add, account.add.remote(1)
    for use in (
        *(lambda: add(1), lambda: account.balance(), lambda: add.remote(1), counter.add, lambda: account.stop()),
        *(lambda: ray.get(ref), lambda: ray.get(object_refs=[ref]), lambda: ray.wait([ref]), lambda: ray.cancel(ref)),
    ):
        with pytest.raises(rayrdma.UsageError, match="this simulated cluster has ended"):
            use()
    with pytest.raises(rayrdma.UsageError, match="is not running"):
        cluster.advance(1)
    assert not ray.is_initialized()


def test_mistakes_get_one_line(simulated_cluster):
    async def caller():
        pass

    account, errors = Account.remote(), []
    for mistake, message in [
        (lambda: simulated_cluster.run(caller), r"pass caller\(\)"),
        (lambda: simulated_cluster.run(caller(), 3), "not int"),
        (lambda: simulated_cluster.advance(-1), "non-negative"),
        (lambda: simulated_cluster.advance(timedelta(1)), "number of seconds"),
        (lambda: simulated_cluster.kill_leader(Account), "not ReplicatedClass"),
        (SimulatedCluster().__enter__, "already running"),
        (ray.init, "simulated"),
    ]:
        with pytest.raises(rayrdma.UsageError, match=message):
            mistake()

    def call():
        with pytest.raises(rayrdma.UsageError, match="instead of starting threads") as raised:
            account.add(1)
        errors.append(raised.value)

    thread = threading.Thread(target=call)
    thread.start()
    thread.join()
    assert (len(errors), account.add(1)) == (1, 1)


@pytest.mark.slow
def test_the_guides_example_finds_the_race_and_passes_its_fix(tmp_path):
    """The example runs outside the checkout, so only the installed plugin provides the fixture."""
    shutil.copy(ROOT / "examples" / "test_tickets.py", tmp_path)
    command = [sys.executable, "-m", "pytest", "-q", "-rfp", "--tb=no", "--rayrdma-seeds", "16"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    outcomes = Counter(re.findall(r"^(PASSED|FAILED) .*seed\d+-(\w+)", output, re.MULTILINE))
    assert outcomes["PASSED", "buy_with_one_call"] == 16, output
    assert outcomes["FAILED", "buy_with_two_calls"], output


@pytest.mark.slow
def test_the_guides_program_runs(tmp_path):
    program, *excerpts = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/testing.md").read_text(), re.DOTALL)
    examples = "".join(file.read_text() for file in (ROOT / "examples").rglob("test_*.py"))
    assert [excerpt for excerpt in excerpts if excerpt not in examples] == []
    (tmp_path / "program.py").write_text(program)
    ran = subprocess.run([sys.executable, "program.py"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (ran.returncode, re.sub("(?m)^failover of .*\n", "", ran.stderr)) == (0, "")


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["blocking", "remote", "awaited"])
def test_a_call_during_a_restart_fails_and_the_handle_works_afterwards(simulated_cluster, kind):
    def call_during_outage():
        time.sleep(1)
        with pytest.raises(ray.exceptions.ActorDiedError):
            call()

    account = Account.options(name="a").remote()
    call = {
        "blocking": lambda: account.add(1),
        "remote": lambda: ray.get(account.add.remote(1)),
        "awaited": lambda: asyncio.run(account.add.call_async(1)),
    }[kind]
    assert call() == 1
    simulated_cluster.run(call_during_outage, simulated_cluster.restart)
    assert call() == 2
