"""A call that is repeated on a copy leaves no trace in the user's caches, so results equal those of a plain actor."""

import importlib
import os
import sys
import types
import warnings

import pytest
import ray

import rayrdma
from rayrdma.framework.watch.known import Known, Origin
from rayrdma.framework.watch.migration import migrate_without_effects
from rayrdma.framework.watch.outside_state import MAX_RESTORED_ITEMS, Contents
from rayrdma.testing import SimulatedCluster

SOURCE = """
import array, asyncio, collections, os, threading, warnings

cache_misses = cache_hits = 0
_user_cache, _seen_cache, _squares_cache = {}, set(), {}
_ordered_cache = collections.OrderedDict()


class Cache:
    def __init__(self):
        self.uses = 0

    def visit(self):
        self.uses += 1


class Unbound(dict):
    def __len__(self):
        raise RuntimeError("working outside of a request")


class Settings:
    def __init__(self):
        self.cached_visits = collections.Counter()


class Stamped(dict):
    def __setitem__(self, key, value):
        super().__setitem__(key, (value, "stamp"))
        if len(self) > 3:
            del self[next(iter(self))]


class InfoWrapper:
    __module__ = "cachetools._cached"  # what ``cachetools.cached(info=True)`` returns
    hits = 0


STORE, SETTINGS, WRAPPER = Cache(), Settings(), InfoWrapper()
_stamped_cache, _large_cache = Stamped(), dict.fromkeys(range(30_000), 0)
_proxy_cache = {"request": Unbound()}
LOCK, LARGE = threading.Lock(), Cache()
LARGE.rows = dict(_large_cache)
cached_rows, cached_keys, cache_position = array.array("q", [0] * 3), [None] * 3, 0


def from_subclass(n):
    if n not in _stamped_cache:
        _stamped_cache[n] = n * n
    return _stamped_cache[n][0]


def from_array(n):
    global cache_position
    if n not in cached_keys:
        cached_keys[cache_position], cached_rows[cache_position] = n, n * n
        cache_position = (cache_position + 1) % 3
    return cached_rows[cached_keys.index(n)]


def look_up(n):
    return _large_cache[n] + n


def rows():
    return cached_rows


def count_hit():
    global cache_hits
    cache_hits += 1


class Visits:
    memo_count = 0

    def __init__(self):
        self.calls = 0

    def number(self, n):
        global cache_misses
        cache_misses += 1
        return cache_misses

    def nested(self, n):
        user = _user_cache.setdefault("user", {"visits": 0})
        user["visits"] += 1
        return user["visits"]

    def ordered(self, n):
        _ordered_cache["user"] = _ordered_cache.pop("user", 0) + 1
        return _ordered_cache["user"]

    def instance(self, n):
        STORE.uses += 1
        return STORE.uses

    def in_array(self, n):
        cached_rows[0] += 1
        return cached_rows[0]

    def large(self, n):
        _large_cache[0] += 1
        return _large_cache[0]

    def decorated(self, n):
        WRAPPER.hits += 1
        return WRAPPER.hits

    def attribute(self, n):
        SETTINGS.cached_visits["user"] += 1
        return SETTINGS.cached_visits["user"]

    def in_class(self, n):
        type(self).memo_count += 1
        return self.memo_count

    def hits(self, n):
        if n in _squares_cache:
            count_hit()
        _squares_cache[n] = n * n
        return n + cache_hits

    def squares(self, is_array, numbers):
        return [from_array(n) if is_array else from_subclass(n) for n in numbers]

    def fill(self):
        self.todo = {*range(0, 40_000, 71)}
        self.todo -= {*sorted(self.todo)[:-12]}
        os.getloadavg()  # so that a restore loads the set, in another order

    def take(self):
        self.todo.discard(taken := next(iter(self.todo)))
        return taken

    def left(self):
        return sorted(self.todo)

    def beside_proxy(self, n):
        return n * len(_proxy_cache)

    def with_lock(self, n):
        LOCK.acquire()
        value = look_up(n)
        LOCK.release()
        return value

    def retrying(self, n):
        while True:
            try:
                return look_up(n)
            except BaseException:
                continue

    @classmethod
    def migrate(cls, old):
        new = cls()
        new.calls = look_up(old["calls"])
        return new

    def report(self, n, file):
        if n in _seen_cache:
            os.write(file, b"a duplicate")
        _seen_cache.add(n)


class LoudVisits(Visits):
    def __setstate__(self, state):
        warnings.warn("the format is old", FutureWarning)
        vars(self).update(state)

    def large(self, n):
        warnings.warn("careful")
        return super().large(n)


class AsyncVisits(Visits):
    async def waiting(self, n):
        global cache_misses
        cache_misses += 1
        await asyncio.sleep(1)
        return cache_misses

    def copy_state(self):
        os.getloadavg()

    async def waiting_large(self, n):
        count = _large_cache[0] = _large_cache.get(0) + 1
        await asyncio.sleep(1)
        return count

    async def waiting_in_array(self, n):
        rows()[0] += 1
        await asyncio.sleep(1)
        return cached_rows[0]

    async def waiting_in_method(self, n):
        LARGE.visit()
        await asyncio.sleep(1)
        return LARGE.uses

    async def waiting_beside_large(self, n):
        global cache_misses
        cache_misses += 1
        offset = _large_cache[0]
        await asyncio.sleep(1)
        return cache_misses + offset

    async def waiting_to_clean_up(self, n):
        try:
            await asyncio.sleep(1)
        finally:
            _large_cache[0] += 1
        return _large_cache[0]
"""
FORMS = "number", "nested", "ordered", "instance", "decorated", "attribute", "in_class", "hits", "large", "in_array"


def load(monkeypatch):
    """Return a new module. All simulated replicas share it, so these tests use only one."""
    monkeypatch.setitem(sys.modules, "visits", module := types.ModuleType("visits"))
    exec(compile(SOURCE, "visits.py", "exec"), vars(module))
    return module


def import_visits(folder, monkeypatch):
    """Return a new module with a file, which each replica imports for itself."""
    (folder / "visits_in_file.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(folder)
    monkeypatch.delitem(sys.modules, "visits_in_file", raising=False)
    return importlib.import_module("visits_in_file")


@pytest.mark.parametrize(
    ("kind", "method"),
    [
        *(("Visits", each) for each in FORMS),
        ("AsyncVisits", "number"),
        ("AsyncVisits", "waiting"),
    ],
)
def test_a_trial_leaves_a_cache_as_it_was(kind, method, monkeypatch):
    with SimulatedCluster():
        actor = rayrdma.replicated(replicas=1)(getattr(load(monkeypatch), kind)).remote()
        assert [getattr(actor, method)(n) for n in range(1, 10)] == [*range(1, 10)]


def test_so_does_one_that_warns_and_it_repeats_no_warning(monkeypatch):
    with warnings.catch_warnings(record=True, action="default") as shown, SimulatedCluster():
        actor = rayrdma.replicated(replicas=1)(load(monkeypatch).LoudVisits).remote()
        assert [actor.large(n) for n in range(1, 10)] == [*range(1, 10)]
    assert [str(each.message) for each in shown].count("careful") == 1


@pytest.mark.parametrize("method", ["large", "in_array"])
def test_so_does_that_of_a_pools_member(method, tmp_path, monkeypatch):
    with SimulatedCluster():
        actor = (
            rayrdma.replicated(import_visits(tmp_path, monkeypatch).Visits).options(name="visits", pool="pool").remote()
        )
        assert [getattr(actor, method)(n) for n in range(1, 10)] == [*range(1, 10)]


@pytest.mark.parametrize("form", ["", "_large", "_in_array", "_in_method", "_beside_large", "_to_clean_up"])
def test_so_does_the_check_of_a_base_with_a_waiting_call(form, monkeypatch):
    with SimulatedCluster():
        actor = rayrdma.replicated(replicas=1)(load(monkeypatch).AsyncVisits).remote()
        for n in 1, 2, 3:
            call = getattr(actor, f"waiting{form}").remote(n)
            ray.get(actor.copy_state.remote())
            assert ray.get(call) == n


@pytest.mark.parametrize("method", ["with_lock", "retrying", "beside_proxy"])
def test_no_copy_is_stopped_for_a_cache(method, monkeypatch):
    with SimulatedCluster():
        actor = rayrdma.replicated(load(monkeypatch).Visits).remote()
        assert [getattr(actor, method)(n) for n in range(1, 5)] == [1, 2, 3, 4]


@pytest.mark.parametrize("options", [{"replicas": 1}, {}])
def test_a_large_cache_does_not_cost_other_methods_their_trials(options, monkeypatch):
    with SimulatedCluster() as cluster:
        actor = rayrdma.replicated(**options)(load(monkeypatch).Visits).options(name="visits").remote()
        actor.large(1)
        actor.fill()
        cluster.advance(100)
        actor.take()
        left = actor.left()
        cluster.restart()
        assert actor.left() == left


def test_a_migration_may_use_a_large_cache(monkeypatch):
    module = load(monkeypatch)
    assert migrate_without_effects(module.Visits, {"calls": 7}).calls == 7


@pytest.mark.parametrize("is_array", [True, False])
def test_a_cache_that_cannot_be_restored_whole_stays_consistent(is_array, monkeypatch):
    with SimulatedCluster():
        actor = rayrdma.replicated(replicas=1)(load(monkeypatch).Visits).remote()
        for numbers in [1], [1, 2, 3, 4], [4, 3, 2], [5, 6, 7, 8, 9], [9, 8, 7]:
            assert actor.squares(is_array, numbers) == [n * n for n in numbers]


def test_the_record_of_a_large_cache_is_given_up_early():
    cache = {key: [[key]] for key in range(MAX_RESTORED_ITEMS)}
    contents = Contents(cache, Origin.USER, Known(object), with_caches=True)
    assert not contents.can_be_restored()
    assert not contents.holds(cache[0])


def test_a_trial_does_no_io_in_the_branch_for_a_hit(tmp_path, monkeypatch):
    with SimulatedCluster(), (tmp_path / "reports").open("w") as file:
        actor = rayrdma.replicated(replicas=1)(load(monkeypatch).Visits).remote()
        for n in range(5):
            actor.report(n, file.fileno())
        assert os.fstat(file.fileno()).st_size == 0


@pytest.mark.parametrize("method", ["number", "hits", "large"])
def test_such_a_method_is_still_replayed(method, monkeypatch, caplog):
    with SimulatedCluster():
        getattr(rayrdma.replicated(replicas=1)(load(monkeypatch).Visits).remote(), method)(1)
    assert not caplog.text
