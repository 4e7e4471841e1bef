"""A state that cannot be pickled can always be repaired (rule G4), and a refusal says if I/O has happened."""

import asyncio

import pytest
import ray

import rayrdma
from rayrdma.testing import SimulatedCluster
from tests.framework.outside.callees import create, double


class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)


@rayrdma.step
def append(path):
    with open(path, "a") as file:
        file.write("x")


class Feed:
    def __init__(self, ballast=0):
        self.ballast = bytes(ballast)
        self.rows = None
        self.count = 0

    def select(self, kind="list", path=None):
        self.count += 1
        if path:
            append.__wrapped__(path)
        self.rows = {"list": [], "generator": (row for row in "abc"), "unloadable": Unloadable()}[kind]

    def bump(self, padding=None):
        self.count += 1

    def export(self, path, write, size):
        write(path)
        self.rows = bytes(size) if size else (row for row in "abc")

    @rayrdma.read
    def total(self):
        return self.count


class TickingFeed(Feed):
    def __init__(self, ballast=0):
        super().__init__(ballast)
        self.ticks = 0
        asyncio.create_task(self.tick())  # noqa: RUF006

    async def tick(self):
        while True:
            await asyncio.sleep(1)
            self.ticks += 1

    async def later(self):
        return await double.remote(21, 3)


KINDS = {
    "plain": (Feed, {}),
    "atomic": (Feed, {"atomic": True}),
    "pooled": (Feed, {"pool": "feeds"}),
    "async": (TickingFeed, {}),
}
every_kind = pytest.mark.parametrize(("cls", "options"), KINDS.values(), ids=KINDS)


def spoil(feed, kind="generator", path=None):
    """Make eleven calls, of which the last is not checked."""
    for _ in range(10):
        feed.select()
    feed.select(kind, path)


def check_refuses(feed):
    with pytest.raises(rayrdma.UsageError, match=r"Feed.bump was not executed.*an earlier call.*Feed.rows"):
        feed.bump()


@pytest.mark.slow
@every_kind
@pytest.mark.parametrize("kind", ["generator", "unloadable"])
def test_a_bad_value_can_be_removed_after_a_failover_and_two_restores(simulated_cluster, cls, options, kind):
    feed = create(cls, name="feed", **options)
    spoil(feed, kind)
    simulated_cluster.advance(6)
    check_refuses(feed)
    simulated_cluster.kill_leader(feed)
    check_refuses(feed)
    for _ in range(2):
        simulated_cluster.restart()
        feed = rayrdma.get_actor("feed")
        check_refuses(feed)
    feed.select()
    feed.bump()
    simulated_cluster.restart()
    assert rayrdma.get_actor("feed").total() == 13


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "ballast"), [("plain", 0), ("atomic", 0), ("async", 0), ("plain", 1 << 20)])
def test_a_bad_value_can_be_removed_after_the_log_has_wrapped(simulated_cluster, kind, ballast):
    cls, options = KINDS[kind]
    feed = create(cls, ballast, name="feed", **options)
    spoil(feed)
    acknowledged = 11
    refused = 0
    while refused < (10 if ballast else 280):  # only a snapshot finds the value in a large state
        try:
            feed.bump(bytes(ballast // 100))
            acknowledged += 1
        except rayrdma.StateNotCopyable:
            refused += 1
    feed.__ray_call__(setattr, "rows", None)
    for _ in range(300):
        feed.bump()
    simulated_cluster.advance(10)
    assert feed.status().whole
    simulated_cluster.kill_leader(feed)
    assert feed.total() == acknowledged + 300


@pytest.mark.slow
def test_a_lost_node_is_replaced_while_the_state_has_a_bad_value():
    with SimulatedCluster(nodes=4) as cluster:
        feed = create(Feed)
        spoil(feed)
        before = feed.status().machines
        cluster._world.lose_node([process.node for process, _ in cluster._replicas][-1])
        cluster.advance(60)
        feed.select()
        cluster.advance(10)
        status = feed.status()
        assert (status.whole, len(status.machines), feed.total()) == (True, 3, 12)
        assert status.machines != before


@pytest.mark.slow
def test_timers_results_and_messages_wait_for_the_repair(simulated_cluster):
    feed = create(TickingFeed)
    sender = create(Feed)
    waiting = feed.later.remote()
    spoil(feed)
    check_refuses(feed)
    sender.__ray_call__(lambda self, feed: rayrdma.send(feed.bump), feed)
    simulated_cluster.advance(20)
    feed.select()
    simulated_cluster.advance(20)
    assert ray.get(waiting, timeout=1) == 42
    assert feed.total() == 13
    assert feed.__ray_call__(getattr, "ticks") >= 20


@pytest.mark.sampled
@every_kind
def test_a_bad_value_from_a_call_with_io_is_never_logged(simulated_cluster, tmp_path, cls, options):
    feed = create(cls, name="feed", **options)
    with pytest.raises(rayrdma.UsageError, match="was rolled back, except for its I/O"):
        spoil(feed, path=tmp_path / "lines")
    written = (tmp_path / "lines").read_text()
    feed.bump()
    simulated_cluster.restart()
    assert rayrdma.get_actor("feed").total() == 11
    assert (tmp_path / "lines").read_text() == written


@pytest.mark.sampled
@pytest.mark.parametrize("write", [append, lambda path: append.__wrapped__(path), bool], ids=["step", "open", "none"])
@pytest.mark.parametrize("size", [0, 100_000], ids=["unpicklable", "too large"])
def test_a_refusal_says_whether_io_has_happened(simulated_cluster, tmp_path, write, size):
    feed = create(Feed, state_bytes=50_000)
    with pytest.raises(rayrdma.UsageError) as refusal:
        feed.export(tmp_path / "lines", write, size)
    has_written = (tmp_path / "lines").exists()
    assert has_written == (write is not bool) == ("except for its I/O" in str(refusal.value))
    assert not (has_written and "not executed" in str(refusal.value))


def test_a_kill_stores_the_calls_of_a_state_with_a_bad_value(simulated_cluster):
    feed = create(Feed, name="feed", flush_seconds=30)
    spoil(feed)
    ray.kill(feed)
    assert rayrdma.get_actor("feed").total() == 11


def test_a_repair_keeps_to_the_size_limit(simulated_cluster):
    feed = create(Feed, state_bytes=50_000)
    spoil(feed)
    for _ in range(2):
        with pytest.raises(rayrdma.UsageError, match="the limit is 50000"):
            feed.export(None, bool, 100_000)
    feed.select()
    assert feed.total() == 12


@pytest.mark.slow
def test_a_bad_value_that_no_replica_reproduces_can_be_removed(simulated_cluster):
    class Erratic(Feed):
        def select(self, kind="list", path=None):
            super().select(kind)
            self.stamp = kind == "generator" and hash(self)
            return self.stamp

    feed = create(Erratic)
    spoil(feed)
    simulated_cluster.advance(1)
    with pytest.raises(rayrdma.StateDiverged):
        feed.bump()
    with pytest.raises(rayrdma.UsageError, match="repair="):
        rayrdma.accept_state(feed)
    rayrdma.accept_state(feed, repair=lambda self: setattr(self, "rows", None))
    feed.bump()
    simulated_cluster.kill_leader(feed)
    assert feed.total() == 12
