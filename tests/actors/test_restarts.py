"""A process that crashes and starts anew, on Ray as in the simulator."""

from __future__ import annotations

import pytest

from rayrdma.laboratory.experiment import Experiment, RunConfig
from rayrdma.laboratory.faults.plan import Restart
from rayrdma.model.protocol import Protocol
from rayrdma.model.regions import Record, Value

pytestmark = pytest.mark.live


class Began(Record, frozen=True):
    """How often the sender has begun, as far as it knows."""

    times: int


class CountsItsLives(Protocol):
    """Everybody decides how often p1 has begun, which it tells from the second time on. All propose 2."""

    name = "counts-its-lives"
    messages = (Began,)
    recovers = True

    async def propose(self, value: Value) -> None:
        process = self.process
        process.stable["times"] = times = process.stable.get("times", 0) + 1
        if process.id == 1 and times > 1:
            process.broadcast(Began(times))
        _, began = await process.receive(Began)
        process.decide(began.times)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sim", "ray"])
def test_who_starts_anew_has_its_stable_storage_and_gets_what_is_sent_to_it(engine: str, on_ray: str) -> None:
    faults = [Restart(1, 0.3, writes=0), Restart(1, 0.6), Restart(2, 0.5), Restart(0, 1_000)]
    result = Experiment(CountsItsLives, [2, 2, 2], run=RunConfig(engine=engine), faults=faults).run()  # type: ignore[arg-type]
    assert result.verdict == "decided"
    assert result.decisions == {"p0": 2, "p1": 2, "p2": 2}
    assert result.never_struck == ([] if engine == "sim" else ["p0@1000:restart"])
