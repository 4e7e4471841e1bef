"""A caller's deadline is never compared with a method's monotonic clock, which counts from another time."""

import time
import types
from time import monotonic_ns

import pytest

import rayrdma
from rayrdma.framework.code.deadline_check import check_deadlines
from rayrdma.testing import SimulatedCluster


class Compares:
    def work(self, deadline):
        return time.monotonic() < deadline


class Subtracts:
    async def work(self, *, deadline):
        now = monotonic_ns()
        return deadline - now


class Stores:
    def __init__(self, deadline=0.0):
        self.deadline = deadline

    def work(self):
        return self.deadline <= time.monotonic()


class Reverses:
    def work(self, deadline):
        late = time.monotonic() - deadline
        return late > 0


class Delegates:
    def work(self, deadline):
        return self._is_past(deadline + 1)

    def _is_past(self, limit):
        return time.monotonic() > limit


class Collects:
    def __init__(self):
        self.jobs = {}

    def add(self, name, deadline):
        self.jobs[name] = name, deadline

    def work(self):
        return [name for name, deadline in self.jobs.values() if deadline < time.monotonic()]


class TakesRecords:
    def work(self, job):
        return max(0, job.deadline - time.monotonic())


class Idioms:
    def __init__(self, window=60):
        self.window, self.last, self.hits, self.cache, self.jobs = window, 0.0, [], {}, []

    def allow(self):
        now = time.monotonic()
        cutoff = now - self.window
        self.hits = [hit for hit in self.hits if hit > cutoff]
        self.hits.append(now)
        is_due, self.last = now - self.last > self.window and now >= self.last + self.window, now
        return is_due

    def put(self, key, value, ttl):
        self.cache[key] = value, time.monotonic() + ttl

    def get(self, key):
        value, expiry = self.cache[key]
        return value if expiry > time.monotonic() else None

    def start(self, job, timeout):
        job.start()
        self.jobs.append(job)
        end = time.monotonic() + timeout
        return [job for job in self.jobs if time.monotonic() - job.started > timeout and end - time.monotonic() > 0]


def test_the_actors_own_times_pass():
    check_deadlines(Idioms)


class Durations:
    def __init__(self):
        self.started = time.monotonic()

    def work(self, window, timeout):
        timeout += time.monotonic()
        return self.started > time.monotonic() - window and time.monotonic() < timeout and not self._is_past(timeout)

    def _is_past(self, deadline):
        return time.monotonic() > deadline


@pytest.mark.parametrize("kind", [Compares, Subtracts, Stores, Reverses, Delegates, Collects, TakesRecords])
def test_a_callers_deadline_is_refused(world, kind):
    message = rf"^{kind.__name__}.\w+ compares [\w.]+ with `time.monotonic\(\)`, [^\n]* pass a duration$"
    with pytest.raises(rayrdma.UsageError, match=message):
        rayrdma.replicated(kind).remote()


def test_durations_work_and_an_upgrade_is_checked_too():
    with SimulatedCluster():
        actor = rayrdma.replicated(Durations).remote()
        assert actor.work(60, 5)
        with pytest.raises(rayrdma.UsageError, match="compares deadline"):
            actor.upgrade(Compares)


class Stopwatch:
    def start(self):
        return time.monotonic()

    def elapsed(self, started):
        return started - time.monotonic() < 0

    def is_over(self, started, seconds):
        return time.monotonic() - started > seconds


def test_a_caller_may_pass_the_actors_own_reading_back():
    check_deadlines(Stopwatch)


class ReturnsAge:
    def work(self, sent):
        return round(1000 * (time.monotonic() - sent))


class CollectsAges:
    def work(self, job):
        now = time.monotonic()
        age = now - job.sent
        self.ages.append(age)


class SumsAges:
    def __init__(self):
        self.started = time.monotonic()

    def work(self, sent):
        self.total += time.monotonic() - sent


@pytest.mark.parametrize("kind", [ReturnsAge, CollectsAges, SumsAges])
def test_the_time_since_a_callers_reading_is_refused(kind):
    with pytest.raises(rayrdma.UsageError, match=r"work subtracts (job\.)?sent from `time.monotonic"):
        check_deadlines(kind)


class Backdates:
    def __init__(self, interval):
        self.last = time.monotonic() - interval

    def cutoff(self, window):
        return time.monotonic() - window

    def is_due(self, window):
        return self.last < self.cutoff(window) or time.monotonic() - self.last > 5


class Timer(Stopwatch):
    def age(self, started):
        return time.monotonic() - started


class SendsItself:
    def work(self):
        rayrdma.send(self.done, time.monotonic())

    def done(self, started):
        self.total += time.monotonic() - started


class IssuesTickets:
    def start(self):
        return types.SimpleNamespace(at=time.monotonic())

    def stop(self, ticket):
        return time.monotonic() - ticket.at


@pytest.mark.parametrize("kind", [Backdates, Timer, SendsItself, IssuesTickets])
def test_subtracting_a_duration_or_the_actors_own_reading_passes(kind):
    check_deadlines(kind)
