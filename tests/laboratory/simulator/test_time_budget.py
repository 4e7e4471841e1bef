"""A time budget pays for schedules only, and too few of them are no pass."""

from contextlib import contextmanager
from hashlib import sha256
from itertools import count
from types import SimpleNamespace

import pytest

from rayrdma.laboratory.simulator import determinism
from rayrdma.laboratory.simulator.explore import case, hunt, search
from rayrdma.laboratory.simulator.explore.draw import MAX_RUN_EVENTS, Shape
from rayrdma.laboratory.studies.exploration.exploration import explore
from rayrdma.model.errors import ProtocolError
from rayrdma.model.trace import Responded
from rayrdma.protocols import Paxos
from rayrdma.protocols.pbft import PBFT


def test_a_slow_setup_takes_nothing_from_the_budget_and_is_rarely_repeated(monkeypatch):
    ticks, setups = count(), []

    @contextmanager
    def slow_guard():
        setups.append(10)
        yield

    clock = SimpleNamespace(monotonic=lambda: next(ticks) / 16 + sum(setups))  # a schedule takes one tick
    monkeypatch.setattr(hunt, "shared_state_of", lambda protocol: SimpleNamespace(guard=slow_guard))
    for module in hunt, search:
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(case, "time", SimpleNamespace(monotonic=lambda: 0))
    tally = search.Search(Paxos, jobs=1).run(search.Budget(seconds=2))
    assert 30 <= tally.schedules <= 34
    assert len(setups) == 2


def test_a_search_that_runs_out_of_time_at_once_has_no_verdict():
    found = explore(Paxos, "0.000001s", jobs=1)
    assert found.exit_code == 2
    assert found.untested[0] == "the time ran out after 1 of at least 20 schedules; raise --budget"
    assert explore(Paxos, "5", jobs=1).exit_code == 0


def let_each_event_take(seconds, monkeypatch):
    """Replace the clock with one that advances only with the events of runs, and return it."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)

    def advance():
        clock.now += seconds
        return clock.now

    monkeypatch.setattr(case, "time", SimpleNamespace(monotonic=advance))
    for module in hunt, search:
        monkeypatch.setattr(module, "time", clock)
    return clock


def test_a_run_that_outlasts_the_budget_is_abandoned(monkeypatch):
    clock = let_each_event_take(1 / 64, monkeypatch)
    found = explore(PBFT, "1s", processes=31, jobs=1)
    assert found.untested[0] == "the time ran out after 0 of at least 20 schedules; raise --budget"
    before_the_budget = 2 * MAX_RUN_EVENTS / 64
    assert clock.now < before_the_budget + 1 + hunt.GRACE_S + 0.5


def test_a_run_that_may_be_endless_is_reported_when_the_time_runs_out(monkeypatch):
    class Restless(Paxos):
        async def propose(self, value):
            while True:
                await self.process.sleep(1)

    let_each_event_take(1 / 64, monkeypatch)
    shape = Shape(3, 0, events=50)
    tally = hunt.hunt(Restless, [1], "random", [], shape, max_seconds=1, seeks_endless=True)
    assert tally.endless is not None
    assert 50 < tally.endless[1] < 50 * hunt.ENDLESS_FACTOR


def test_all_of_a_large_trace_is_compared_and_each_value_is_encoded_once(monkeypatch):
    value, hashed = "x" * 100_000, []
    monkeypatch.setattr(determinism.hashlib, "sha256", lambda text: hashed.append(text) or sha256(text))

    def lines(last):
        reads = [Responded(0, 0, 0, number, (None, value), 2) for number in range(1000)]
        return determinism.trace_lines([*reads, Responded(0, 0, 0, 0, (None, last), 2)])

    one = lines(value)
    assert (len(hashed), len(one)) == (1, 1001)
    assert max(map(len, one)) < 200
    assert lines(value[:-1] + "x") == one  # an equal value that is not shared
    with pytest.raises(ProtocolError, match="event 1001 "):
        determinism.check_deterministic(Paxos, 0, one, lines(value[:-1] + "y"))
