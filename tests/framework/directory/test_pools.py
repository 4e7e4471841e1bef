"""Objects that share a pool are used as any others, take steps together, and outlive their Ray."""

import json
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import ray
from ray.exceptions import ActorDiedError
from ray.util.queue import Full

import rayrdma
from rayrdma import UsageError
from rayrdma.cli import main
from rayrdma.framework.api.replicated_class import _describe_for_pool
from rayrdma.framework.code.bundle import NO_CODE
from rayrdma.framework.code.cross_version import FOREIGN_CODE_MESSAGE
from rayrdma.framework.code.importer import BundleImporter, make_pool_class_loader
from rayrdma.framework.common.subprocess_call import call_in_subprocess
from rayrdma.framework.core.pools.member_record import MemberRecord, read_class
from rayrdma.framework.core.pools.pool_machine import Pool
from rayrdma.framework.core.serde.instance import pack_state
from rayrdma.framework.directory.namespaces import running_actor_names
from rayrdma.framework.persistence.pool_replay import call_on_stored_pool, replay_pool
from rayrdma.framework.persistence.records import Snapshot
from rayrdma.framework.spec.settings import POOL_KIND
from rayrdma.framework.storage.journal import StoredState
from rayrdma.model.regions import ENCODE
from tests.cli.command import environment
from tests.framework.bank import Account
from tests.framework.persistence.test_storing import lose
from tests.kills.pool_kills import PoolKills
from tests.leftovers import wait_for

live = pytest.mark.live


@pytest.mark.slow
@live
@pytest.mark.versions
def test_they_are_found_shown_and_stopped_by_their_names(on_ray, capfd):
    odd = "a/b", "a\nb", "a\0b", "x" * 4_096
    counters = [rayrdma.Counter(name) for name in odd]
    assert [counter.add(place) for place, counter in enumerate(counters)] == [
        rayrdma.get_actor(name).get() for name in odd
    ]
    assert running_actor_names() == ["rayrdma.pool.default"]
    for other in (
        lambda: rayrdma.Lock("a/b"),
        lambda: rayrdma.Dict("a/b", pool="other"),
        lambda: rayrdma.Group("a/b"),
    ):
        with pytest.raises(UsageError, match=r"^'a/b' is the name of a Counter\(\), not of a "):
            other()
    assert rayrdma.Counter("a\nb", replicas=1).value() == 1, "there is one object of a name"
    with pytest.raises(ValueError, match="there is a replicated actor 'a/b' already"):
        Account.options(name="a/b").remote()
    capfd.readouterr()
    assert main(["status"]) == main(["status", "a/b"]) == 0
    shown = " ".join(capfd.readouterr().out.split())
    assert "4 of class Counter(): 'a\\x00b', 'a\\nb', a/b, xxx" in shown
    assert "a/b Counter() pool rayrdma.pool.default" in shown
    assert main(["status", "--json"]) == 0
    assert [each["name"] for each in json.loads(capfd.readouterr().out)] == ["rayrdma.pool.default", *odd]
    counters[1].stop(delete=True)
    anew = rayrdma.Counter("a\nb")
    for call in (
        counters[1].add,
        counters[1].value,
        counters[1]._actor.status,
        lambda: ray.get(counters[1]._actor.get.remote()),
    ):
        with pytest.raises(ActorDiedError, match="was stopped"):
            call()
    assert anew.add() == 1
    for counter in *counters, anew:
        counter.stop(delete=True)


def test_who_make_one_name_in_several_pools_at_once_get_one_object(clean_world):
    first = [rayrdma.Counter(pool=pool_name) for pool_name in "ab"]
    with ThreadPoolExecutor() as threads:
        for name in map(str, range(10)):
            made = list(threads.map(lambda pool_name, name=name: rayrdma.Counter(name, pool=pool_name), "abab"))
            assert [counter.add() for counter in made] == [1, 2, 3, 4]
            made[0].stop(delete=True)
    for counter in first:
        counter.stop(delete=True)


@pytest.mark.parametrize(
    ("make", "told"),
    [
        (lambda: rayrdma.Counter("x" * 10**7), "^the name 'x{20}'... has 10,000,000 characters; use at most 4,096"),
        (lambda: rayrdma.Counter("rayrdma.pool.default"), "is reserved for rayrdma's own actors"),
        (lambda: rayrdma.Counter("a/replica-0"), "is reserved for rayrdma's own actors"),
        (lambda: rayrdma.Counter(pool="a b"), "^pool must be a name of up to 60 letters, digits and hyphens"),
        (lambda: rayrdma.Counter(pool=True), "^pool must be a name"),
        (lambda: rayrdma.Lock(pool="a", replicas=3), "^replicas= applies only to a stand-alone actor .* pool="),
        (
            lambda: rayrdma.replicated(machines=1)(dict).options(pool="a"),
            "^machines= applies only to a stand-alone actor",
        ),
        *(
            (lambda ttl=ttl: rayrdma.Queue(ttl=ttl), "^ttl must be a positive number of seconds")
            for ttl in (0, "1", float("nan"))
        ),
        (lambda: rayrdma.transaction(3), r"^transaction takes actor methods with their arguments, as in .*, not 3$"),
    ],
)
def test_what_can_not_be_is_refused_before_a_ray_is_started(make, told):
    with pytest.raises(UsageError, match=told):
        make()


def test_a_step_over_several_is_all_or_nothing(clean_world):
    a, b = Account.remote(10), Account.remote()
    count, receipts, lock = rayrdma.Counter(pool="bank"), rayrdma.Queue(1, pool="bank"), rayrdma.Lock(pool="bank")
    apart = rayrdma.Counter()
    later = a.put.remote(1)
    assert rayrdma.transaction((a.take, 11), (b.put, ray.put(11)), (count.add,)) == [0, 11, 1]
    assert (ray.get(later), b.pay(a, 2, receipts)) == (11, 9)
    for error, told, step in [
        (ValueError, "only 2 is left", lambda: rayrdma.transaction((b.put, 3), (count.add,), (a.take, 3))),
        (Full, None, lambda: b.pay(a, 1, receipts)),
        (
            UsageError,
            r"is not in the pool of this transaction: .* with the same pool= and storage path",
            lambda: rayrdma.transaction((a.put, 1), (apart.add,)),
        ),
        (UsageError, r"is not in the pool of this transaction: .* rayrdma\.send", lambda: a.call(apart.add)),
        (UsageError, "cannot use a lease", lambda: a.call(lock.acquire)),
        (UsageError, "cannot wait for another actor", lambda: a.call(receipts.put, 5)),
        (UsageError, "cannot stop an actor", lambda: a.call(count.stop)),
    ]:
        with pytest.raises(error, match=told):
            step()
    assert rayrdma.transaction(a.get, b.get, count.value) == [2, 9, 1]
    for each in a, b, count, receipts, lock, apart:
        each.stop(delete=True)


def test_ttl_ends_what_nobody_calls_holds_or_waits_for(clean_world):
    own = rayrdma.Counter("own", ttl=1, replicas=1)
    lock, jobs = rayrdma.Lock(ttl=1), rayrdma.Queue(ttl=1)
    with lock, ThreadPoolExecutor() as threads:
        waiting, read = threads.submit(jobs.get), rayrdma.Counter("read", ttl=1)
        idle = rayrdma.Counter("idle", ttl=2)
        idle.add()
        wait_for(lambda: read.value() == 0 and gone("idle"), "idle to end")
        jobs.put("late")
        assert waiting.result() == "late"
    with pytest.raises(ActorDiedError, match="'idle' was stopped, or has had no call for its ttl of 2 s"):
        idle.add()
    assert rayrdma.Counter("idle", ttl=0.1).add() == 1
    wait_for(lambda: not running_actor_names(), "all to end")
    with pytest.raises(ActorDiedError):
        own.add()


def gone(name):
    try:
        rayrdma.get_actor(name)
    except ValueError:
        return True
    return False


JOB = """
import sys, ray, rayrdma, tariff
ray.init(log_to_driver=False)
meter = tariff.Meter.options(name=sys.argv[1]).remote()
assert (meter.use(), rayrdma.get_actor("first").use()) == (tariff.Rate(tariff.RATE), tariff.Rate(1))
if tariff.RATE == 2:
    import extra
    rayrdma.get_actor(meter.status().pool).upgrade(tariff.Meter)
    assert rayrdma.get_actor("first").use() == tariff.Rate(2)
    things = rayrdma.Dict("things", pool="meters")
    things["own"] = extra.Thing()
    assert (type(things["own"]), things["before"]) == (extra.Thing, 1)
"""
TARIFF = """
from typing import NamedTuple
import rayrdma
RATE = {}
class Rate(NamedTuple):
    cents: int
@rayrdma.replicated(pool="meters")
class Meter:
    def __init__(self):
        self.rates = []
    def use(self):
        self.rates.append(Rate(RATE))
        assert all(type(rate) is Rate for rate in self.rates)
        return self.rates[-1]
"""


@pytest.mark.slow
@live
def test_each_keeps_its_own_version_and_one_leaves_for_a_module_that_the_pool_lacks(on_ray, tmp_path):
    things = rayrdma.Dict("things", pool="meters")
    things["before"] = 1
    for rate, name in enumerate(("first", "second"), 1):
        (folder := tmp_path / name).mkdir()
        for file, text in ("job.py", JOB), ("tariff.py", TARIFF.format(rate)), ("extra.py", "class Thing: pass"):
            (folder / file).write_text(text)
        ran = subprocess.run(
            [sys.executable, folder / "job.py", name], env=environment(), capture_output=True, text=True
        )
        assert ran.returncode == 0, ran.stderr
    assert (len(things), things._actor.status().moved) == (2, "its pool's processes lack a module that another job has")
    for name in "first", "second", "things":
        rayrdma.get_actor(name).stop(delete=True)


@pytest.mark.slow
@live
def test_the_next_cluster_has_each_of_them_and_each_has_a_backup(on_ray, tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("RAYRDMA_STORAGE_PATH", str(tmp_path))
    a, b = (Account.options(name=name).remote(5) for name in "ab")
    a.send(b, 1)
    wait_for(lambda: b.get() == 6, "the message")
    assert main(["backup", "b", file := str(tmp_path / "b.backup")]) == 0
    a.pay(b, 2)
    a.send(b, 1, after=3)
    lose((status := a.status()).pool, status.leader.pid)
    assert main(["ls", "--json"]) == 0
    assert [each["name"] for each in json.loads(capfd.readouterr().out)] == ["rayrdma.pool.bank", "a", "b"]
    assert main(["backup", status.pool, whole := str(tmp_path / "pool.backup")]) == 0
    assert main(["restore", file, "b"]) == main(["restore", whole, "rayrdma.pool.copy"]) == 64
    with pytest.raises(UsageError, match=r"'a' is the name of a tests\.framework\.bank\.Account, not of a Dict"):
        rayrdma.Dict("a")
    a, b = rayrdma.get_actor("a"), Account.options(name="b", get_if_exists=True).remote()
    wait_for(lambda: rayrdma.transaction(a.get, b.get) == [1, 9], "the timer")
    lose((status := a.status()).pool, status.leader.pid)
    assert main(["restore", file, "b", "--replace"]) == 0
    a, b = rayrdma.get_actor("a"), rayrdma.get_actor("b")
    assert (a.get(), b.get()) == (1, 6)
    for each in a, b:
        each.stop(delete=True)
    wait_for(lambda: not running_actor_names(), "the pool to end")
    assert gone("a")


@pytest.mark.slow
@pytest.mark.parametrize("has_module", [True, False])
def test_another_python_takes_the_classes_of_members_from_their_modules(has_module):
    class Local:
        def get(self):
            return 5

    value, pool = Account._kind(5) if has_module else Local(), Pool(make_pool_class_loader(BundleImporter()))
    key, pooled, _ = _describe_for_pool(type(value), state := pack_state(value), False)
    pool.add(MemberRecord("a", "0" * 16, "Account", "", False, 1 << 20, 0.0, key, True, state), read_class(pooled))
    stored = StoredState(1, 0, ENCODE(Snapshot(POOL_KIND, NO_CODE, pool.snapshot(), b"", 0, python="3.0")), (), {})
    restored = call_in_subprocess(partial(replay_pool, stored, "pool"))
    if has_module:
        stored = stored._replace(state=ENCODE(restored))
        assert call_on_stored_pool("here", stored, lambda pool: pool.load_member("0" * 16).value.get()) == 5
    else:
        assert restored == FOREIGN_CODE_MESSAGE


@live
def test_nothing_is_lost_or_twice_when_its_processes_are_killed(on_ray):
    PoolKills().run("shm", 0, random.Random(0), kills=2, objects=50)
