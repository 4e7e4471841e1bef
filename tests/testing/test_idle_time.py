"""Skipping idle time must give the same results as stepping through it."""

import asyncio
import time

import pytest
import ray

import rayrdma
from rayrdma.testing import Deadlock, SimulatedCluster
from rayrdma.testing.idle_time import IdleTimeSkipper

MONTH_S = 30 * 86400


@rayrdma.replicated
class Diary:
    def __init__(self):
        self.began, self.times = rayrdma.now(), []

    def note(self):
        self.times.append(rayrdma.now() - self.began)

    def schedule(self, receiver, *args, **options):
        self.began = rayrdma.now()
        rayrdma.send(receiver, *args, **options)

    @rayrdma.read
    def noted(self):
        return self.times


def exists(name):
    try:
        rayrdma.get_actor(name)
    except ValueError:
        return False
    return True


def timers(cluster):
    alone, pooled = Diary.options(name="a").remote(), Diary.options(name="b", pool="p").remote()
    alone.schedule(alone.note, every=7)
    pooled.schedule(pooled.note, after=17)
    cluster.advance(30)
    assert alone.noted() == pytest.approx([7, 14, 21, 28], abs=0.3)
    assert pooled.noted() == pytest.approx([17], abs=0.3)


def timer_across_a_failover(cluster):
    diary = Diary.options(name="a").remote()
    diary.schedule(diary.note, after=20)
    cluster.kill_leader(diary)
    cluster.advance(25)
    assert diary.noted() == pytest.approx([20], abs=0.3)


def ttls(cluster):
    for name, options in {"alone": {}, "pooled": {"pool": "p"}}.items():
        Diary.options(name=name, ttl=15, **options).remote().note()
        Diary.options(name=f"long-{name}", ttl=40, **options).remote().note()
    cluster.advance(18)
    assert [exists(name) for name in ("alone", "pooled", "long-alone", "long-pooled")] == [False, False, True, True]


def leases(cluster):
    def hold():
        rayrdma.Lock("dead", lease=20).acquire()

    world, live, dead = cluster._world, rayrdma.Lock("live", lease=3), rayrdma.Lock("dead")
    holder = world.start_client(world.kernel.nodes[0], "holder", hold)
    live.acquire()
    cluster.advance(0.5)
    world.kernel.kill(holder)
    began = cluster.now
    cluster.advance(10)
    assert (live.locked(), dead.locked()) == (True, True)
    live.release()
    dead.acquire()
    assert cluster.now - began == pytest.approx(19.5, abs=0.6)


def callers(cluster):
    def timed(function):
        def call():
            function()
            return time.monotonic() - began

        return call

    def time_out():
        with pytest.raises(ray.util.queue.Empty):
            empty.get(timeout=19)

    async def tick():
        for _ in range(3):
            await asyncio.sleep(4)
        return time.monotonic() - began

    jobs, empty, diary = rayrdma.Queue(), rayrdma.Queue(), Diary.remote()
    diary.schedule(jobs.put, "job", after=25)
    began = time.monotonic()
    ended = cluster.run(timed(time_out), tick(), timed(lambda: [time.sleep(2) for _ in range(8)]), timed(jobs.get))
    assert ended == pytest.approx([19, 12, 16, 25], abs=0.3)


def watches_and_barriers(cluster):
    def arrive_late():
        time.sleep(22)
        return barrier.wait()

    diary, barrier, seen = Diary.remote(), rayrdma.Barrier(2), []
    diary.noted.on_change(lambda times: seen.append((len(times), time.monotonic() - began)))
    began = time.monotonic()
    diary.schedule(diary.note, every=10)
    assert sorted(cluster.run(barrier.wait, arrive_late)) == [0, 1]
    assert [at for count, at in seen if count] == pytest.approx([10, 20], abs=0.3)


def unflushed_calls(cluster):
    diary = Diary.options(name="a", flush_seconds=20).remote()
    diary.note()
    cluster.advance(25)
    cluster.restart()
    assert len(diary.noted()) == 1


SCENARIOS = timers, timer_across_a_failover, ttls, leases, callers, watches_and_barriers, unflushed_calls


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("skips", [True, False], ids=["skipping", "stepping"])
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_skipping_and_stepping_agree(scenario, skips, nodes, monkeypatch):
    jumps, jump = [], IdleTimeSkipper._jump
    monkeypatch.setattr(IdleTimeSkipper, "_jump", lambda self, ns: jumps.append(skips and jump(self, ns)))
    with SimulatedCluster(nodes=nodes) as cluster:
        scenario(cluster)
    assert jumps


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_month_takes_few_steps_and_is_no_outage(nodes, caplog):
    with SimulatedCluster(nodes=nodes) as cluster:
        kernel, diary, counter = cluster._world.kernel, Diary.options(name="a").remote(), rayrdma.Counter()
        diary.schedule(diary.note, every=86400)
        cluster.advance(3)
        leader, switches, began = diary.status().leader.pid, kernel.switches, time.time()
        cluster.advance(MONTH_S)
        assert time.time() - began == pytest.approx(MONTH_S, abs=0.01)
        assert kernel.switches - switches < 30_000
        assert diary.noted() == pytest.approx([86400 * day for day in range(1, 31)], abs=0.1)
        assert (diary.status().leader.pid, counter.add()) == (leader, 1)
        for _, replica in cluster._idle_time._replicas:
            assert not replica.leader_changes
            assert all(end < began * 1e9 for _, end in replica.incarnation.replica.state.sessions.outages)
    assert not caplog.records


def test_a_long_timeout_and_a_deadlock_take_few_steps(simulated_cluster):
    jobs, kernel = rayrdma.Queue(), simulated_cluster._world.kernel
    with pytest.raises(ray.util.queue.Empty):
        jobs.get(timeout=3600)
    assert simulated_cluster.now == pytest.approx(3600, abs=1)
    with pytest.raises(Deadlock):
        jobs.get()
    assert kernel.switches < 6000


@pytest.mark.slow
def test_skipping_replays_exactly():
    def run():
        with SimulatedCluster(5, faults=True, nodes=3) as cluster:
            diary = Diary.options(name="a").remote()
            diary.schedule(diary.note, every=600)
            cluster.advance(3700)
            assert len(diary.noted()) == 6
            return cluster._world.kernel.digest

    assert run() == run()


@pytest.mark.parametrize("seed", range(4))
def test_no_time_is_skipped_while_a_caller_looks_for_the_restarted_replica(seed):
    with SimulatedCluster(seed) as cluster:
        diary = rayrdma.replicated(replicas=1, machines=1)(Diary._kind).options(name="diary").remote()
        for _ in range(2):
            diary.note()
            cluster.kill_leader(diary)
            began = time.monotonic()
            diary.note()
            assert time.monotonic() - began < 10
