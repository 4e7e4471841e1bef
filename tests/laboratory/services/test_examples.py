"""Raft and Mu are linearizable, cost what arithmetic says, and have mutants that are caught."""

from statistics import median

import pytest

from rayrdma import Crash, Down, Links, Partition, explore
from rayrdma.laboratory.studies.exploration import exploration

from . import servers
from .servers import MU, RAFT, run

BOTH = pytest.mark.parametrize("service", [RAFT, MU], ids=["raft", "mu"])
CPU_MS = 0.05
SITES = [
    [0.5, 30, 35, 75, 60],
    [30, 0.5, 65, 50, 90],
    [35, 65, 0.5, 105, 90],
    [75, 50, 105, 0.5, 130],
    [60, 90, 90, 130, 0.5],
]


@BOTH
@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_a_plain_run_is_done(service: str, count: int) -> None:
    result = run(service, count)
    assert (result.verdict, result.metrics["unanswered"]) == ("done", 0)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("service", "count", "messages"), [(RAFT, 3, 6), (RAFT, 5, 10), (MU, 3, 2)], ids=["raft-3", "raft-5", "mu"]
)
def test_the_peak_throughput_is_what_the_leaders_cpu_allows(service: str, count: int, messages: int) -> None:
    """A leader receives the request and sends the reply. In Raft, it also exchanges two messages with each follower."""
    result = run(f"{service},clients=16,retry=20", count, duration=400, links=Links(latency=0.05, cpu=CPU_MS))
    assert result.metrics["throughput"] == pytest.approx(1000 / (messages * CPU_MS), rel=0.05)


def test_rafts_latency_at_five_sites_is_the_trip_to_the_leader_and_to_a_majority() -> None:
    """The leader p0 needs two followers, and the second nearest is 35 ms away. Client p5 + s is at site s."""
    service = f"{RAFT},clients=5,retry=400"
    result = run(service, 5, duration=20_000, links=Links(latency=SITES, loss=0.01))
    assert result.verdict == "done"
    latency = result.samples["latency"]
    for site in range(5):
        own = [value for process, value in zip(latency.processes, latency.values, strict=True) if process == 5 + site]
        assert median(own) == pytest.approx(2 * SITES[site][0] + 2 * 35, rel=0.05)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_rafts_outage_is_an_election_timeout(seed: int) -> None:
    """A follower waits 150 to 300 ms, and a client may notice the new leader one retry later."""
    result = run(f"{RAFT},retry=20", faults=[Down(0, 200, 700)], duration=1200, seed=seed)
    assert result.verdict == "done"
    assert 150 <= result.metrics["longest_outage"] <= 300 + 30
    assert sum(time > 1000 for time in result.samples["latency"].times) == 2 * 200 / 4


def test_mus_outage_is_a_retry_and_its_ring_is_reused() -> None:
    result = run(f"{MU},retry=20,slots=16", faults=[Down(0, 200, 700)], duration=1200)
    assert result.verdict == "done"
    assert 20 <= result.metrics["longest_outage"] <= 45
    assert sum(time > 1000 for time in result.samples["latency"].times) > 60


def test_mu_needs_one_server_and_a_majority_of_the_memories() -> None:
    faults = [Crash(process=0, at=50), Crash(memory=0, at=70), Crash(process=1, at=150)]
    result = run(f"{MU},retry=20,slots=8", faults=faults, duration=400)
    assert (result.verdict, max(result.samples["latency"].times) > 390) == ("done", True)


def test_a_checkpoint_of_mu_has_room_for_every_session() -> None:
    result = run(f"{MU},rate=1e6,sessions=32,value_bytes=1000,keys=50,reads=0,slots=64", duration=60)
    assert result.verdict == "done"


@BOTH
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_a_service_survives_loss_reordering_and_downtimes(service: str, seed: int) -> None:
    faults = [Down(0, 100, 500), Down(1, 700, 900), Down(2, 850, 1000)]
    links = Links(jitter=2, loss=0.05)
    result = run(f"{service},rate=300,retry=30", faults=faults, duration=2000, links=links, seed=seed)
    assert result.verdict == "done"
    assert result.metrics["unanswered"] < 20


@pytest.mark.parametrize(("reads", "verdict"), [("false", "done"), ("true", "violated")])
def test_the_clients_catch_local_reads_at_a_deposed_leader(reads: str, verdict: str) -> None:
    cut = Partition((("p0", "p3"), ("p1", "p2", "p4")), at=50, until=1000)
    service = f"{RAFT},local_reads={reads},rate=200"
    assert run(service, faults=[cut], duration=1000).verdict == verdict


@pytest.mark.parametrize("service", [RAFT, MU, f"{MU},slots=2"], ids=["raft", "mu", "mu-with-checkpoints"])
@pytest.mark.parametrize("budget", [20, pytest.param(1000, marks=pytest.mark.slow)])
def test_the_explorer_finds_nothing(service: str, budget: int) -> None:
    found = explore(service, budget)
    assert (found.schedules, found.wrong) == (budget, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutant",
    [
        f"{RAFT},local_reads=true",
        f"{MU},local_reads=true",
        *(f"{servers.__file__}:{name}" for name in ("ForgetfulRaft", "HastyRaft", "MuWithoutPermissions")),
    ],
    ids=lambda mutant: mutant.rpartition(":")[2],
)
def test_the_explorer_catches_a_mutant(mutant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exploration, "SHRINK_TIMEOUT_S", 1.0)
    assert [wrong.partition(":")[0] for wrong in explore(mutant, 3000).wrong] == ["linearizability"]
