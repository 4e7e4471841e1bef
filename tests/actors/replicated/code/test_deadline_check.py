"""A caller's deadline is never compared with a method's monotonic clock, which counts from another time."""

import time
from time import monotonic_ns

import pytest

import rayrdma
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


class Durations:
    def __init__(self):
        self.started = time.monotonic()

    def work(self, window, timeout):
        timeout += time.monotonic()
        return self.started > time.monotonic() - window and time.monotonic() < timeout and not self._is_past(timeout)

    def _is_past(self, deadline):
        return time.monotonic() > deadline


@pytest.mark.parametrize("kind", [Compares, Subtracts, Stores])
def test_a_callers_deadline_is_refused(world, kind):
    message = rf"^{kind.__name__}.work compares (self.)?deadline with `time.monotonic\(\)`, [^\n]* pass a duration$"
    with pytest.raises(rayrdma.UsageError, match=message):
        rayrdma.replicated(kind).remote()


def test_durations_work_and_an_upgrade_is_checked_too():
    with SimulatedCluster():
        actor = rayrdma.replicated(Durations).remote()
        assert actor.work(60, 5)
        with pytest.raises(rayrdma.UsageError, match="compares deadline"):
            actor.upgrade(Compares)
