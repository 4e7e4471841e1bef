"""Every bound, siege and swarm: a few schedules of each in CI, a hundred times as many in `make soak`."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from rayrdma.laboratory.inputs.reference import LOGS
from rayrdma.laboratory.log_harness.replicated_log import ReplicatedLog
from rayrdma.laboratory.simulator.explore.hunt import Tally, hunt
from rayrdma.model.protocol import Protocol
from rayrdma.protocols import PROTOCOLS
from tests.laboratory.faults.byzantine.sieges import SIEGES
from tests.protocols.bounds import BOUNDS
from tests.protocols.graphs.bounds import GRAPH_BOUNDS
from tests.protocols.mixed import MIXED_BOUNDS
from tests.schedules import FINE, Row, schedules


@dataclass(frozen=True)
class Swarm:
    """One row: a protocol, with whatever may go wrong in a run of it, as long as it tolerates that."""

    protocol: type[Protocol]
    schedules: int

    def __str__(self) -> str:
        return f"{self.protocol.name} in a swarm"

    def run(self, seed: int) -> Tally:
        """One run; each hundredth is made twice, and must go the same way."""
        return hunt(self.protocol, [seed], "swarm")

    def verdict(self, seed: int, outcome: Tally) -> str:
        """``ended``, or ``cut short`` after many events, or what is wrong with it."""
        for drawn, finding in outcome.findings.items():
            return f"seed {drawn}: {', '.join(map(str, finding.wrong))}"
        return "ended" if outcome.ended else "cut short"


ROWS: tuple[Row, ...] = (
    *BOUNDS,
    *GRAPH_BOUNDS,
    *MIXED_BOUNDS,
    *SIEGES,
    *(Swarm(protocol, 20 if protocol.byzantine else 50) for protocol in PROTOCOLS.values()),
    *(Swarm(log, 150) for log in LOGS.values()),
)


@pytest.mark.sampled
@pytest.mark.parametrize("row", ROWS, ids=str)
def test_it_holds_under_any_schedule(row: Row) -> None:
    for seed in schedules(row.schedules):
        outcome = row.run(seed)
        verdict = row.verdict(seed, outcome)
        assert verdict in FINE, f"{verdict}: {outcome}"


def test_who_is_behind_finds_the_snapshot_on_another_memory() -> None:
    """One memory says that a slot is gone, another one has the snapshot, and the third does not answer this process."""
    assert not hunt(ReplicatedLog, [330_209_272], "swarm").findings
