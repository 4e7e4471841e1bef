"""A time budget pays for schedules only, and too few of them are no pass."""

from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace

from rayrdma.laboratory.simulator.explore import hunt, search
from rayrdma.laboratory.studies.exploration.exploration import explore
from rayrdma.protocols import Paxos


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
    tally = search.Search(Paxos, jobs=1).run(search.Budget(seconds=2))
    assert 30 <= tally.schedules <= 34
    assert len(setups) == 2


def test_a_search_that_runs_out_of_time_at_once_has_no_verdict():
    found = explore(Paxos, "0.000001s", jobs=1)
    assert found.exit_code == 2
    assert found.untested[0] == "the time ran out after 1 of at least 20 schedules; raise --budget"
    assert explore(Paxos, "5", jobs=1).exit_code == 0
