"""Log time, leases and ttl in the simulator, under clock steps, pauses, partitions and failovers."""

from __future__ import annotations

from contextlib import closing
from itertools import count
from pathlib import Path

import msgspec
import pytest

from rayrdma.framework.core.consensus import log_clock
from rayrdma.framework.core.consensus.entries import Batch, Command, Expire, LogShape, MemorySet, Open, read_batch
from rayrdma.framework.core.consensus.expiry import CHECK_TTL
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.consensus.log import Replica
from rayrdma.framework.core.consensus.log_clock import LogClock
from rayrdma.framework.core.consensus.outages import MAX_OUTAGES, downtime_ns, with_outage
from rayrdma.framework.core.consensus.serving import LOG_TIME, ClientRequest, ReadCall, Redirect, Response, Server
from rayrdma.framework.core.consensus.sessions import AskAgain, RequestRefused, Sessions
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.framework.core.state_machine.actor_machine import ActorMachine
from rayrdma.framework.core.state_machine.context import lease_seconds_left, now, random
from rayrdma.laboratory.faults.network import Network
from rayrdma.laboratory.faults.plan import Crash, Partition, Pause
from rayrdma.laboratory.mutants.diff import read_patches
from rayrdma.laboratory.mutants.mutant import mutate
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant, PartitionedSchedule
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import ENCODE

SECOND = 10**9
HOUR, DAY = 3600, 86400
EPOCH = 1_800_000_000
"""The true time at the start of a run, in seconds since 1970."""
DELAYS_PER_SECOND = 50
REPLICAS = 2


class OneLease:
    def __init__(self):
        self.until = self.seconds = 0.0

    def grant(self, seconds):
        self.until, self.seconds = now() + seconds, seconds

    def renew(self):
        held = self.is_held()
        self.grant(self.seconds)
        return held

    def is_held(self):
        return lease_seconds_left(self.until, self.seconds) > 0

    def when(self):
        return now()

    def ignore(self, data):
        pass

    def draw(self):
        return random().random()

    def _leases(self):
        return [(self.until, self.seconds)]


class Cluster(Protocol):
    """Two replicas, and a client that runs ``script``. Subclasses made by `run` have the remaining attributes."""

    name = "clocks"
    goes_on = True
    messages = (ClientRequest, Response, Redirect)
    shape = LogShape(ring=16)

    @classmethod
    def regions(cls, n):
        return cls.shape.regions(n)

    @property
    def seconds(self):
        return self.process._kernel.now / DELAYS_PER_SECOND

    async def propose(self, value):
        process = self.process
        if process.id == REPLICAS:
            self.numbers, self.commands, self.target = count(1), count(1), 0
            self.session = (await self.ask(Open("client"))).session
            self.results.append(await self.script())
            self.finished.append(True)
            return
        clock = self.clock_class(
            lambda: int((EPOCH + self.seconds + self.wall_error(process.id, self.seconds)) * SECOND),
            lambda: int((1000 * process.id + self.seconds) * SECOND),
        )
        memories = MemorySet(0, tuple(process.memories))
        replica = Replica(process, ActorMachine(OneLease()), self.shape, memories, lambda: 0, None, lambda _: None)
        replica.state.clock, replica.state.sessions.time = clock, self.restored_time
        self.replicas[process.id] = replica
        with process.nursery() as nursery:
            nursery.start(Server(process, replica).run())
            while not self.finished:
                clock.tick()
                await self.sleep(0.2)
            await process.event()

    def sleep(self, seconds):
        return self.process.sleep(seconds * DELAYS_PER_SECOND)

    async def ask(self, request, timeout=1000.0):
        """Return the result of a request, or None after the timeout. Tries the replicas in turn."""
        number, deadline = next(self.numbers), self.seconds + timeout
        while self.seconds < deadline:
            self.process.send(self.target, ClientRequest(number, request))
            for _ in range(5):
                await self.sleep(0.1)
                while self.process.has_message(Response):
                    if (response := (await self.process.receive(Response))[1]).number == number:
                        return unpack(response.answer) if isinstance(response.answer, bytes) else response.answer
            self.target = (self.target + 1) % REPLICAS
        return None

    def call(self, method, *args, timeout=1000.0):
        number = next(self.commands)
        return self.ask(Command(self.session, number, number, method, pack(args)), timeout)

    def check_ttl(self, ttl, timeout=1000.0):
        return self.ask(ReadCall(CHECK_TTL, pack((ttl,))), timeout)

    async def wait_until(self, seconds):
        await self.sleep(max(0.01, seconds - self.seconds))

    async def wait_for_expiry(self):
        """Return the time at which the lease is first found expired."""
        while await self.call("is_held") and self.seconds < 200:
            await self.sleep(0.3)
        return self.seconds


def run(script, *faults, wall_error=lambda replica, seconds: 0, restored_time=0):
    """Return the result of the client's script."""
    shared = {"results": [], "finished": [], "replicas": {}, "restored_time": restored_time}
    given = {"script": script, "wall_error": staticmethod(wall_error), "clock_class": LogClock}
    protocol = type("Run", (Cluster,), shared | given)
    schedule = PartitionedSchedule(Constant(), Network(faults), 0)
    with closing(Kernel(protocol, ("",) * (REPLICAS + 1), 3, schedule, faults)) as kernel:
        kernel.run(event_limit=100_000)
    (result,) = protocol.results
    return result


def pause(replica, start, end):
    return Pause(process=replica, at=start * DELAYS_PER_SECOND, until=end * DELAYS_PER_SECOND)


def crash(replica, at):
    return Crash(process=replica, at=at * DELAYS_PER_SECOND)


def cut(replicas, start, end):
    """Cut replicas off from a majority of the memories."""
    return Partition((replicas, ("m1", "m2")), at=start * DELAYS_PER_SECOND, until=end * DELAYS_PER_SECOND)


STEPS = {
    "back": lambda replica, seconds: -HOUR * (seconds > 2),
    "forward": lambda replica, seconds: DAY * (seconds > 2),
    "forward and put right": lambda replica, seconds: DAY * (2 < seconds < 5),
    "back and put right": lambda replica, seconds: -DAY * (2 < seconds < 5),
}
OUTAGES = {
    "pause": (pause(0, 3, 13), pause(1, 3, 13)),
    "pause, then failover": (crash(0, 3), pause(1, 3, 13)),
    "no quorum": (cut(("p0", "p1"), 3, 13),),
    "no quorum, then failover": (cut(("p0", "p1"), 3, 13), crash(0, 12)),
    "leader cut off, then failover": (
        Partition((("p0",), ("m0", "m1", "m2")), at=3 * DELAYS_PER_SECOND, until=1000 * DELAYS_PER_SECOND),
        crash(0, 12),
    ),
}


@pytest.mark.parametrize("faults", [(), (crash(0, 4),)], ids=["one leader", "failover"])
@pytest.mark.parametrize("step", STEPS)
def test_log_time_keeps_its_pace_when_the_wall_clock_is_set(step, faults):
    async def script(client):
        readings = []
        while client.seconds < 10:
            readings.append((await client.call("when") - EPOCH, client.seconds))
            await client.sleep(0.5)
        return readings

    readings = run(script, *faults, wall_error=STEPS[step])
    assert all(abs(logged - true) < 0.3 + true / 10 for logged, true in readings), readings


@pytest.mark.parametrize("error", [-2, 2])
def test_log_time_reaches_a_wall_clock_that_was_corrected(error):
    async def script(client):
        await client.wait_until(25)
        return await client.call("when") - EPOCH - client.seconds

    assert abs(run(script, wall_error=lambda replica, seconds: error * (seconds < 1))) < 0.3


@pytest.mark.parametrize("skew", [-DAY, DAY])
def test_a_leader_with_another_clock_continues_the_time_of_a_busy_log(skew):
    async def script(client):
        while client.seconds < 30:
            logged = await client.call("when")
            await client.sleep(1)
        return logged - EPOCH - client.seconds

    assert abs(run(script, crash(0, 27), wall_error=lambda replica, seconds: skew * replica)) < 5


@pytest.mark.parametrize("skew", [-DAY, DAY])
def test_a_leader_with_another_clock_continues_the_time_of_an_idle_log(skew):
    async def script(client):
        follower = client.replicas[1].state.clock
        asked_at = follower.elapsed()
        follower.synchronize(await client.ask(ReadCall(LOG_TIME, pack())), asked_at)
        await client.wait_until(10)
        return await client.call("when") - EPOCH - client.seconds

    assert abs(run(script, crash(0, 5), wall_error=lambda replica, seconds: skew * replica)) < 1.5


@pytest.mark.parametrize(("stopped", "expected"), [(-DAY, 0), (HOUR, HOUR)], ids=["after a day", "clock set back"])
def test_a_restore_continues_from_the_later_of_wall_clock_and_stored_time(stopped, expected):
    async def script(client):
        first = await client.call("when")
        await client.sleep(2)
        return first - EPOCH, await client.call("when") - first, client.replicas[0].state.sessions.outages

    first, passed, outages = run(script, restored_time=(EPOCH + stopped) * SECOND)
    assert expected <= first < expected + 1
    assert 1.7 < passed < 2.5
    assert downtime_ns(outages, 0) / SECOND == pytest.approx(max(0, -stopped), abs=1)


@pytest.mark.parametrize("step", STEPS)
def test_a_lease_lasts_its_duration_when_the_wall_clock_is_set(step):
    async def script(client):
        await client.call("grant", 6.0)
        return await client.wait_for_expiry()

    assert 5.5 < run(script, wall_error=STEPS[step]) < 8


@pytest.mark.parametrize("skew", [0, DAY])
@pytest.mark.parametrize("outage", OUTAGES)
def test_an_outage_does_not_count_against_a_lease(outage, skew):
    async def script(client):
        held = []
        await client.call("grant", 3.0)
        while client.seconds < 16:
            await client.sleep(1)
            held.append(await client.call("renew"))
        await client.call("grant", 3.0)
        granted = client.seconds
        return held, await client.wait_for_expiry() - granted

    held, lasted = run(script, *OUTAGES[outage], wall_error=lambda replica, seconds: skew * replica)
    assert all(held), held
    assert 2.5 < lasted < 4


def test_an_outage_is_reported_by_a_command_that_needs_several_slots():
    async def script(client):
        await client.call("grant", 8.0)
        await client.wait_until(14)
        await client.call("ignore", bytes(2 * client.shape.entry_bytes))
        return await client.call("is_held")

    assert run(script, *OUTAGES["pause"])


def test_a_command_that_is_refused_as_too_large_starts_no_outage():
    async def script(client):
        await client.call("grant", 3.0)
        huge = Command(client.session, 2, 2, "ignore", pack((bytes(client.shape.command_bytes),)))
        assert isinstance(await client.ask(huge), RequestRefused)
        await client.sleep(5)
        return await client.call("is_held")

    assert run(script) is False


def test_an_idle_actor_has_no_outage_and_writes_nothing():
    async def script(client):
        await client.call("grant", 3.0)
        state = client.replicas[0].state
        applied = state.applied
        await client.sleep(5)
        return state.applied - applied, await client.call("is_held")

    assert run(script) == (0, False)


@pytest.mark.parametrize(
    "faults",
    [
        [pause(replica, start, start + 1.5) for start in range(2, 100, 2) for replica in (0, 1)],
        [pause(0, start, start + 1) for start in range(2, 100, 2)],
    ],
    ids=["pauses", "failovers"],
)
def test_a_dead_holders_lease_ends_under_repeated_outages(faults):
    async def script(client):
        await client.call("grant", 10.0)
        return await client.wait_for_expiry()

    assert 10 < run(script, *faults) < 50


def test_a_failover_does_not_revive_a_lease_that_expired_long_ago():
    async def script(client):
        await client.call("grant", 3.0)
        await client.wait_until(72)
        return await client.call("is_held")

    assert run(script, crash(0, 70)) is False


def test_a_ttl_is_over_after_idle_time_and_no_call_is_executed_afterwards():
    async def script(client):
        await client.call("grant", 4.0)
        granted = client.seconds
        while seconds := await client.check_ttl(2.0):
            await client.sleep(seconds)
        return client.seconds - granted, await client.call("when", timeout=3), await client.check_ttl(2.0)

    lived, result, seconds = run(script, crash(0, 6))
    assert 3.8 < lived < 5, "the lease keeps it alive"
    assert (result, seconds) == (None, 0), "the next leader knows of the expiry"


@pytest.mark.parametrize("outage", OUTAGES)
def test_an_outage_does_not_count_against_a_ttl(outage):
    async def script(client):
        await client.wait_until(2.5)
        await client.call("when")
        await client.wait_until(7)
        return await client.check_ttl(3.0)

    assert run(script, *OUTAGES[outage]) > 1


def test_a_replica_that_is_cut_off_does_not_expire_an_actor_in_use():
    async def script(client):
        await client.wait_until(2)
        results = []
        while client.seconds < 12:
            client.target = 1
            results.append(await client.call("when"))
            client.target = 0
            results.append(await client.check_ttl(3.0, timeout=0.5) != 0)
        return results, [replica.state.sessions.expired for replica in client.replicas.values()]

    isolated = Partition((("p0", "m0"), ("p1", "m1", "m2")), at=DELAYS_PER_SECOND, until=9 * DELAYS_PER_SECOND)
    results, expired = run(script, isolated)
    assert all(results)
    assert expired == [False, False]


def new_sessions():
    return Sessions(ActorMachine(OneLease()), 9, MemorySet(0, (0,)), cache_bytes=1000, eviction_slots=1000)


def test_expire_does_nothing_if_a_request_was_decided_after_the_leader_checked():
    sessions = new_sessions()
    session = sessions.apply(1, Batch(1, 0, (Open("a"),), 0))[0].session
    first, second = (Command(session, number, number, "when", pack()) for number in (1, 2))
    assert sessions.apply(2, Batch(2, 0, (first, Expire(1)), 0))[1] is False
    assert sessions.apply(3, Batch(3, 0, (Expire(1),), 0)) == [False]
    expired, refused = sessions.apply(4, Batch(4, 0, (Expire(3), second), 0))
    assert (expired, type(refused)) == (True, AskAgain)


def test_a_snapshot_has_the_outages_and_the_expiry():
    sessions, restored = new_sessions(), new_sessions()
    sessions.apply(1, Batch(9, 0, (Expire(0),), 5))
    restored.restore(sessions.snapshot())
    assert (restored.outages, restored.expired) == (((4, 9),), True)


def test_batches_and_snapshots_of_format_3_have_no_outages():
    sessions = new_sessions()
    sessions.restore(ENCODE(msgspec.msgpack.decode(sessions.snapshot())[:4]))
    sessions.apply(1, read_batch(ENCODE(["Batch", DAY * SECOND, 0, []])))
    assert (sessions.time, sessions.outages, sessions.expired) == (DAY * SECOND, (), False)


def test_random_numbers_are_those_of_format_3():
    draws = (Moment(5, 7), Moment(5, 7, ((1, 2),), False))
    assert {unpack(ActorMachine(OneLease()).call("draw", pack(), moment)) for moment in draws} == {0.6086334589297238}


def test_the_history_is_bounded_and_keeps_long_and_recent_outages():
    hour = HOUR * SECOND
    outages = with_outage((), 0, hour)
    for start in range(hour + 10 * SECOND, hour + 1000 * SECOND, 10 * SECOND):
        outages = with_outage(outages, start, start + SECOND)
    assert len(outages) == MAX_OUTAGES
    assert (outages[0], downtime_ns(outages, hour + 900 * SECOND)) == ((0, hour), 10 * SECOND)


def test_a_stalled_storage_is_an_outage():
    time = 0
    clock = LogClock(lambda: time, lambda: time)
    clock.stamp(0)
    clock.committed()
    for seconds in 0.3, 5:
        clock.begin_storing()
        for _ in range(int(seconds * 10)):
            time += SECOND // 10
            clock.tick()
        clock.end_storing()
    assert clock.stamp(0) == (time, 5 * SECOND - log_clock.MAX_DELAY_NS)


def test_batches_during_a_stall_of_the_storage_report_one_outage():
    time, last, outages = 0, 0, ()
    clock = LogClock(lambda: time, lambda: time)
    clock.stamp(0)
    clock.committed()
    clock.begin_storing()
    for step_ns in [SECOND // 4, SECOND // 50] * 100:  # clients retry in bursts
        time += step_ns
        last, outage_ns = clock.stamp(last)
        clock.committed()
        outages = with_outage(outages, last - outage_ns, last) if outage_ns else outages
    assert outages == ((log_clock.MAX_DELAY_NS, time),)


@pytest.mark.parametrize("successor", ["restarted", "paused", "with a clock that is ahead"])
def test_log_time_does_not_jump_at_a_failover_while_a_clock_is_being_corrected(successor):
    time, step, saved = 0, 0, []
    sign = 1 if successor == "with a clock that is ahead" else -1
    leader = LogClock(lambda: time + min(0, step), lambda: time, save_offset=saved.append)
    follower = LogClock(lambda: time + step, lambda: time)
    follower.observe_leader_time(leader.stamp(0)[0])
    follower.tick()
    step = sign * HOUR * SECOND
    for _ in range(50):
        time += SECOND // 10
        leader.tick()
        if successor != "paused":
            follower.tick()
    last, _ = leader.stamp(0)
    if successor == "restarted":
        follower = LogClock(lambda: time + step, lambda: time, saved[-1])
    follower.observe_leader_time(last)
    follower.begin_term(last)
    assert follower.stamp(last)[0] - last <= log_clock.SAVED_OFFSET_TOLERANCE_NS


@pytest.mark.parametrize("gap_s", [1, 5])
def test_a_follower_stays_within_12_seconds_of_a_leader_whose_clock_was_set_back(gap_s):
    time = step = last = 0
    leader, follower = LogClock(lambda: time + step, lambda: time), LogClock(lambda: time, lambda: time)
    step, leads = -HOUR * SECOND, []
    for tenth in range(5_000):
        time += SECOND // 10
        if tenth % (10 * gap_s) == 0:
            last, _ = leader.stamp(last)
            leader.committed()
            follower.observe_leader_time(last)
        leads.append(follower.read(0)[0] - leader.read(0)[0])
    assert 10 * SECOND < max(leads) <= 12 * SECOND


CAUGHT_BY = {
    "T1": lambda: test_log_time_keeps_its_pace_when_the_wall_clock_is_set("forward", ()),
    "T2": lambda: test_a_leader_with_another_clock_continues_the_time_of_a_busy_log(DAY),
    "T3": lambda: [test_an_outage_does_not_count_against_a_lease(outage, 0) for outage in OUTAGES],
    "T4": test_an_idle_actor_has_no_outage_and_writes_nothing,
    "saved offset": lambda: test_a_new_leader_adopts_the_time_that_an_idle_one_has_gained(HOUR, 5, 5),
}


@pytest.mark.sampled
@pytest.mark.parametrize("mutant", read_patches(Path(__file__).with_name("clocks.diff")), ids=lambda each: each.name)
def test_a_mutant_is_caught(mutant, monkeypatch):
    monkeypatch.setitem(globals(), "LogClock", mutate(log_clock, mutant.name, mutant.edits, {})["LogClock"])
    with pytest.raises(AssertionError):
        CAUGHT_BY[mutant.told_by]()


@pytest.mark.parametrize(("wall", "shared", "expected"), [(HOUR, 5, 5), (2, 5, 2), (-HOUR, 5, 0), (HOUR, -5, 0)])
def test_a_new_leader_adopts_the_time_that_an_idle_one_has_gained(wall, shared, expected):
    clock = LogClock(lambda: (EPOCH + wall) * SECOND, lambda: 0, EPOCH * SECOND)
    clock.shared_offset = lambda: (EPOCH + shared) * SECOND
    clock.begin_term(EPOCH * SECOND)
    assert clock.peek() == (EPOCH + expected) * SECOND
