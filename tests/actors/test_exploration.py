"""A search as tasks on Ray: it finds what a search on this machine finds, and leaves nothing behind."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from rayrdma.laboratory.simulator.explore.hunt import Tally
from rayrdma.laboratory.studies.exploration.exploration import Exploration, explore
from rayrdma.model.errors import NotGivingWay
from tests.cli.test_explore import BROKEN

pytestmark = pytest.mark.live


def test_a_search_on_ray_finds_what_one_on_this_machine_finds(on_ray: str, tmp_path: Path) -> None:
    """The protocol is in a file that no worker can import, and its class comes back as the one that was sent."""
    (tmp_path / "broken.py").write_text(BROKEN)
    options: dict[str, Any] = {"budget": "60", "enough": 1000, "jobs": 2}

    def found(**more: Any) -> Exploration:
        return explore(f"{tmp_path}/broken.py:Selfish", **options, **more)

    here, there = found(), found(engine="ray", storage=tmp_path)
    assert here.violations > 0
    for what in ("schedules", "events", "violations", "goals", "jobs"):
        assert getattr(there, what) == getattr(here, what), what
    assert [(one.what, one.events) for one in there.found] == [(one.what, one.events) for one in here.found]
    assert all(one.result and one.result.folder for one in there.found)
    assert list(tmp_path.glob("**/replay.json"))


@pytest.mark.slow
def test_a_search_that_is_interrupted_leaves_no_task(on_ray: str) -> None:
    def interrupt(tally: Tally, seconds: float) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        explore("paxos", "600s", engine="ray", progress=interrupt)


SPINS_ELSEWHERE = """
import os
from rayrdma.protocols import Paxos

class Spins(Paxos):
    name = "spins"

    async def propose(self, value):
        while os.getpid() != {here}:
            pass
        await super().propose(value)
"""


@pytest.mark.slow
def test_what_is_wrong_with_a_protocol_on_ray_is_said_as_here(on_ray: str, tmp_path: Path) -> None:
    (tmp_path / "spins.py").write_text(SPINS_ELSEWHERE.format(here=os.getpid()))
    with pytest.raises(NotGivingWay) as told:
        explore(f"{tmp_path}/spins.py:Spins", "600s", engine="ray", jobs=1)
    assert "\n" not in str(told.value)
    assert "has not yielded for 5 s" in str(told.value)
