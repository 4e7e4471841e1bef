"""Constructors, finalizers and threads run when Ray would run them, and never on a copy of an actor."""

import asyncio
import gc
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial

import pytest
import ray

import rayrdma
from tests.framework.outside.callees import Office, Plain, create

everywhere = pytest.mark.parametrize("pool", [None, "pool"])


class Buffer:
    def __init__(self, path):
        self.path = path
        self.rows = []
        self.owner = self  # only the garbage collector frees the copies
        self.note("init")

    def add(self, row):
        self.rows.append(row)

    @rayrdma.read
    def count(self):
        return len(self.rows)

    def note(self, event):
        with open(self.path, "a") as file:
            print(event, *self.rows, file=file)

    def __ray_shutdown__(self):
        self.note("shutdown")
        if "raise" in self.rows:
            raise OSError("disk full")
        if "hang" in self.rows:
            time.sleep(1000)
        time.sleep(self.rows.count("slow"))

    def __del__(self):
        self.note("del")


@pytest.fixture
def path(tmp_path):
    return tmp_path / "events"


def events(path):
    gc.collect()
    return path.read_text().splitlines()


@pytest.mark.slow
@everywhere
def test_only_a_new_actor_is_constructed(simulated_cluster, path, pool):
    get = partial(create, Buffer, path, name="buffer", pool=pool, get_if_exists=True)
    simulated_cluster.run(*[lambda: get().add(1)] * 10)
    with pytest.raises(ValueError, match="get_if_exists"):
        create(Buffer, path, name="buffer", pool=pool)
    simulated_cluster.restart()
    assert get().count() == get(pool="another").count() == get(pool=None).count() == 10
    assert events(path) == ["init"]


def test_a_constructor_that_raises_or_gets_its_own_actor_leaves_the_name_free(simulated_cluster):
    class Eager:
        def __init__(self, looks):
            if looks:
                get(False)

    get = partial(create, Eager, name="eager", get_if_exists=True)
    with pytest.raises(rayrdma.UsageError, match="does not exist yet"):
        get(True)
    assert get(False) == get(True)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"atomic": True}, {"pool": "pool"}], ids=str)
def test_the_finalizers_run_once_with_the_last_state(simulated_cluster, path, options):
    buffer = create(Buffer, path, name="buffer", **options)
    buffer.add(1)
    simulated_cluster.kill_leader(buffer)
    assert buffer.count() == 1
    simulated_cluster.advance(3)  # an idle actor stores a snapshot
    simulated_cluster.restart()
    buffer = rayrdma.get_actor("buffer")
    buffer.add(2)
    assert buffer.__ray_call__(lambda self: self).rows == [1, 2]
    assert events(path) == ["init"]
    simulated_cluster.run(lambda: buffer.stop(delete=True), lambda: buffer.stop(delete=True))
    simulated_cluster.restart()
    assert events(path) == ["init", "shutdown 1 2", "del 1 2"]


def test_an_upgrade_finalizes_no_copy(simulated_cluster, path):
    class Buffer(globals()["Buffer"]):
        @classmethod
        def migrate(cls, old):
            new = cls.__new__(cls)
            vars(new).update(old, owner=None, rows=["new"])
            return new

    buffer = create(Buffer.__base__, path)
    buffer.upgrade(Buffer)
    buffer.stop(delete=True)
    assert events(path) == ["init", "shutdown new", "del new"]


@everywhere
def test_an_expiry_is_graceful_and_a_kill_is_not(simulated_cluster, path, pool):
    create(Buffer, path, pool=pool, ttl=5).add("expired")
    ray.kill(create(Buffer, path, pool=pool))
    simulated_cluster.advance(30)
    assert events(path) == ["init", "init", "shutdown expired", "del expired"]


@pytest.mark.sampled
@everywhere
@pytest.mark.parametrize(("row", "line"), [("raise", "raised OSError('disk full')"), ("hang", "did not return")])
def test_a_finalizer_that_raises_or_hangs_gets_one_line(simulated_cluster, path, caplog, pool, row, line):
    buffer, neighbour = (create(Buffer, path, pool=pool) for _ in range(2))
    buffer.add(row)
    buffer.stop(delete=True)
    assert f"Buffer.__ray_shutdown__ {line}" in caplog.text
    with pytest.raises(ray.exceptions.ActorDiedError):
        buffer.count()
    neighbour.stop(delete=True)
    assert events(path)[2:] == [f"shutdown {row}", *["del raise"] * (row == "raise"), "shutdown", "del"]


@pytest.mark.slow
def test_a_second_stop_waits_for_the_finalizers(simulated_cluster, path):
    buffer = create(Buffer, path)
    for _ in range(20):
        buffer.add("slow")
    simulated_cluster.run(buffer.stop, lambda: (time.sleep(1), buffer.__ray_terminate__.remote()))
    assert [line.split()[0] for line in events(path)] == ["init", "shutdown", "del"]


@pytest.mark.slow
def test_a_pool_serves_calls_between_the_finalizers_of_expired_actors(simulated_cluster, path):
    neighbour = create(Plain, pool="pool")
    for _ in range(10):
        create(Buffer, path, pool="pool", ttl=3).add("slow")
    while path.read_text().count("del") < 10:
        simulated_cluster.advance(0.5)
        neighbour.keep.options(timeout=3)(bool)


def test_a_finalizer_can_call_the_actors_in_its_state(simulated_cluster):
    class Member(Plain):
        def __ray_shutdown__(self):
            ray.get(self.kept.note.remote("left"))

    office = Office.remote()
    member = create(Member)
    member.keep(lambda self, office: office, office)
    member.stop(delete=True)
    assert ray.get(office.noted.remote()) == ["left"]


def test_an_ordinary_instance_keeps_its_finalizer(simulated_cluster, path):
    create(Buffer, path)
    Buffer(path).add("plain")
    assert events(path) == ["init", "init", "del plain"]


def test_a_part_of_the_state_with_a_finalizer_is_refused(simulated_cluster):
    class Part:
        def __del__(self):
            pass

    class Holder:
        def __init__(self):
            self.part = Part()

    with pytest.raises(rayrdma.UsageError, match=r"Part.__del__ runs whenever .*; clean up in"):
        create(Holder)


def test_a_constructor_that_sets_a_variable_is_refused(simulated_cluster, monkeypatch):
    class Model:
        def __init__(self):
            os.environ["MODEL_THREADS"] = "2"

    monkeypatch.setenv("MODEL_THREADS", "1")
    for _ in range(2):
        with pytest.raises(rayrdma.UsageError, match=r"changes MODEL_THREADS in os\.environ.*env_vars"):
            create(Model)
    assert os.environ["MODEL_THREADS"] == "1"


def test_an_async_constructor_is_refused_with_a_remedy_that_works(simulated_cluster):
    class Catalogue:
        async def __init__(self):
            await self.setup()

        async def setup(self):
            await asyncio.sleep(1)
            self.items = ["pen"]

        async def listing(self):
            await self.ready
            return self.items

    class Corrected(Catalogue):
        def __init__(self):
            self.ready = asyncio.create_task(self.setup())

    with pytest.raises(rayrdma.UsageError, match=r"__init__ is async.*self.ready = asyncio.create_task"):
        create(Catalogue)
    assert create(Corrected).listing() == ["pen"]


def poll(*held):
    while not threading.Event().wait(0.01):
        pass


@cache
def shared_executor():
    return ThreadPoolExecutor(1)


class Mailer:
    def __init__(self, how=None):
        self.queues = {"out": []}
        self.calls = 0
        self.start(how)

    def start(self, how=None):
        self.calls += 1
        if how in ("self", "part"):
            held = self if how == "self" else self.queues["out"]
            threading.Thread(target=poll, args=(held,), name="mailer", daemon=True).start()
        elif how == "joined":
            thread = threading.Thread(target=self.queues["out"].append, args=("letter",))
            thread.start()
            thread.join()
        elif how == "harmless":
            threading.Thread(target=lambda: time.sleep(5), daemon=True).start()
        elif how == "awaited":
            shared_executor().submit(self.queues["out"].append, "letter").result()
        elif how == "submitted":
            shared_executor().submit(poll, self)
        return self.calls, self.queues["out"]

    @rayrdma.read
    def peek(self):
        threading.Timer(2, self.start).start()


def check_mailers_end():
    for thread in threading.enumerate():
        if thread.name == "mailer":
            thread.join(10)
            assert not thread.is_alive()


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.usefixtures("on_ray")
@everywhere
def test_a_thread_that_outlives_its_call_is_refused_and_ended(pool):
    with pytest.raises(rayrdma.UsageError, match="__init__ started a thread"):
        create(Mailer, "self", pool=pool)
    check_mailers_end()
    mailer = create(Mailer, pool=pool)
    try:
        for how in "self", "part", "submitted", "submitted":
            with pytest.raises(rayrdma.UsageError, match=r"rolled back, because it left a thread running.*create_task"):
                mailer.start(how)
        calls = [mailer.start.remote("self" if number == 10 else None) for number in range(11)]
        with pytest.raises(rayrdma.UsageError, match="left a thread running"):
            ray.get(calls[-1])
        mailer.__ray_call__(lambda self: check_mailers_end())
        with pytest.raises(rayrdma.UsageError, match="read-only method has failed, because it left a thread"):
            mailer.peek()
        mailer.start("harmless")
        mailer.start("joined")
        assert mailer.start("awaited") == (14, ["letter", "letter"])
    finally:
        mailer.stop(delete=True)


def test_a_kill_keeps_the_calls_of_a_joined_leader(simulated_cluster):
    actor = create(Plain, name="plain", flush_seconds=1)
    with actor.join(leads=True):
        simulated_cluster.advance(1)
        actor.keep(lambda self: 7)
        ray.kill(actor)
    assert rayrdma.get_actor("plain").get() == 7
