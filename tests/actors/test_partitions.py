"""A partition in the links of live processes, on one machine and without any rights."""

from __future__ import annotations

import pytest
import ray

from rayrdma.actors.coordinator import Coordinator
from rayrdma.laboratory.experiment import Experiment, RunConfig
from rayrdma.laboratory.faults.plan import MachineCrash, Partition
from rayrdma.model.errors import UsageError

pytestmark = pytest.mark.live


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["shm", "ray-channel"])
def test_who_is_cut_off_is_not_waited_for_and_comes_back(transport: str, on_ray: str) -> None:
    cut = Partition((("p0", "m0"), ("p1", "p2", "m1", "m2")), 0, 3)
    run = RunConfig("ray", transport, rounds=1_000_000)  # the last round would wait for the end of the partition
    with Coordinator.start(Experiment("protected-memory-paxos", run=run, faults=[cut]).scenario()) as coordinator:
        first = coordinator.run_round(1)
        assert {decided.process for decided in first.decisions} == {1, 2}
        assert (first.absent, first.undecided) == ({0: "was cut off"}, {})
        instance = 2
        while (seen := coordinator.run_round(instance)).absent:
            assert len(seen.decisions) == 2
            instance += 1
        assert {decided.process for decided in seen.decisions} == {0, 1, 2}


@pytest.mark.slow
def test_ray_tells_how_many_machines_there_are_and_what_came_too_late_is_named(on_ray: str) -> None:
    run = RunConfig("ray", timeout=120)
    with pytest.raises(UsageError, match="names node1, but the run has only node0"):
        Experiment("protected-memory-paxos", run=run, faults=[MachineCrash(1)]).run()
    now, late = (Partition((("p2",), ("m2",)), at, at + 1) for at in (0, 1000))
    result = Experiment("protected-memory-paxos", run=run, faults=[MachineCrash(0, 1000), now, late]).run()
    assert result.never_struck == [*(f"{kind}{number}@1000" for kind in "pm" for number in range(3)), str(late)]
    assert result.addresses == {"node0": ray.util.get_node_ip_address()}
