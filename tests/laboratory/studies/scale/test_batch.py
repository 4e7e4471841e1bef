"""The batch engine against one that one can read in a minute, and against the simulator, on the same draws: the same
votes, messages and decisions, phase by phase.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.clusters.topology import make_topology
from rayrdma.laboratory.simulator.batch.shard import ARRIVALS, ASYNCHRONOUS, COINS, COMMON, Setting

from .batch import Batch, run_batch
from .drawn import runs
from .naive import UNSURE, run_naively
from .simulated import Simulated, simulate

ROUNDS = 6


@pytest.mark.slow
@given(run=runs(), shards=st.integers(1, 4), losses=st.dictionaries(st.integers(0, 5), st.integers(0, 3), max_size=3))
def test_all_engines_take_the_same_course(run: dict[str, Any], shards: int, losses: dict[int, int]) -> None:
    """A shard that is lost when all have gone through a phase is one that was lost before it."""
    graph, live, setting = run["graph"], run["live"], run["setting"]
    batch = run_batch(**run, rounds=ROUNDS, shards=min(shards, len(live)), losses=losses)
    naive = run_naively(graph, live, run["inputs"], setting.seed, setting.coin, setting.arrival, ROUNDS, batch.lost)
    assert _plain(batch.said["votes"]) == [list(votes.values()) for votes in naive.votes]
    assert _plain(batch.said["agree"]) == [list(agreed.values()) for agreed in naive.agreed]
    assert _plain(batch.said["speak"]) == naive.messages
    assert batch.taken == sorted(many for phase in naive.taken for many in phase.values())
    course = batch.course
    assert course.rounds == naive.rounds
    assert course.represented == naive.represented
    assert course.violation is None
    assert course.blocked == (2 * naive.represented <= len(graph))
    assert ({course.value} if course.own else set()) == set(naive.deciders.values())
    assert (course.own, course.told) == (
        (len(naive.deciders), len(naive.votes[-1]) - len(naive.deciders)) if course.own else (0, 0)
    )
    if not batch.lost:  # the simulator loses no shards
        assert_same(run, batch, simulate(*run.values(), ROUNDS))


@pytest.mark.sampled
@pytest.mark.parametrize("arrival", ARRIVALS)
@pytest.mark.parametrize("coin", COINS)
def test_neither_is_a_large_run_another_one(coin: str, arrival: str) -> None:
    """Large enough for receivers to mark most messages without counting."""
    n, seed = 400, 7
    graph = [sorted({(p + d) % n for d in (1, 5, 67, n - 1, n - 5, n - 67)}) for p in range(n)]
    live = [p for p in range(n) if p % 10 in (0, 3, 4, 8)]
    inputs = [p // 3 % 2 for p in range(n)]
    naive = run_naively(graph, live, inputs, seed, coin, arrival, 3)
    batch = run_batch(graph, live, inputs, Setting(seed, coin, arrival), rounds=3, shards=2)
    assert batch.said["votes"] == [[(0, 1, UNSURE).index(phase[p]) for p in live] for phase in naive.votes]
    assert batch.taken == sorted(many for phase in naive.taken for many in phase.values())


def _plain(said: list[list[int]]) -> list[list[object]]:
    return [[(0, 1, UNSURE, None)[vote] for vote in phase] for phase in said]


@pytest.mark.slow
@pytest.mark.parametrize("arrival", ARRIVALS)
@pytest.mark.parametrize("coin", COINS)
@pytest.mark.parametrize("seed", range(3))
def test_the_simulator_does_so_with_64_processes_too(seed: int, coin: str, arrival: str) -> None:
    rng = random.Random(seed)
    graph = [
        row.tolist()
        for row in map(make_topology("random-regular", processes=64, degree=6, seed=seed).neighbours, range(64))
    ]
    live = sorted(rng.sample(range(64), 20))
    inputs = [rng.randrange(2) for _ in range(64)]
    run = {"graph": graph, "live": live, "inputs": inputs, "setting": Setting(seed, coin, arrival)}
    batch = run_batch(**run, rounds=ROUNDS, shards=3)
    assert_same(run, batch, simulate(*run.values(), ROUNDS))
    assert batch.verdict == ("decided" if coin == COMMON or arrival != ASYNCHRONOUS else "unknown")


def assert_same(run: dict[str, Any], batch: Batch, simulated: Simulated) -> None:
    live, course = run["live"], batch.course
    phases = len(batch.said["votes"])
    assert [dict(zip(live, votes, strict=True)) for votes in batch.said["votes"]] == simulated.votes[:phases]
    touched = [{q: vote for q, vote in enumerate(agreed) if vote != 3} for agreed in batch.said["agree"]]
    assert touched == simulated.agreed[:phases]
    said = [[vote for p in live for _, vote in messages[p]] for messages in simulated.messages]
    assert batch.said["speak"] == said
    assert simulated.violations == []
    if course.value is None:
        assert simulated.decisions == {}
        lacks = f"needs objects for more than {ROUNDS} rounds"
        if course.blocked:
            lacks = f"represented {course.represented} of {len(run['graph'])}, needs > {len(run['graph']) // 2}"
        assert simulated.undecided == dict.fromkeys(live, lacks)
    else:
        assert simulated.decisions == dict.fromkeys(live, course.value)
        assert set(simulated.decided_in.values()) == {course.rounds}
        assert len(simulated.decided_in) == course.own
