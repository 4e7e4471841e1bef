"""A write that fails after its replica has ended does not stay in the status."""

import time

import pytest

from rayrdma.framework.replica import checkpoints, journaler
from tests.tally import Tally


@pytest.mark.world
@pytest.mark.parametrize("module", [journaler, checkpoints], ids=["journal", "snapshot"])
def test_the_failure_of_a_write_in_flight_ends_with_its_replica(world, module):
    def fail_late(files, steps):
        if world.kernel.process is not world.kernel.main.process:
            return run_storage_steps(files, steps)
        writes.append(steps)
        time.sleep(3)
        raise OSError("the disk is full")

    tally, run_storage_steps, writes = (
        Tally.options(name="tally", storage_path=world.disk.path).remote(),
        module.run_storage_steps,
        [],
    )
    with tally.join(leads=True):
        time.sleep(2)
        assert tally.add() == 1
        world.linker.patch(module, "run_storage_steps", fail_late)
        while not writes:
            time.sleep(0.1)
    time.sleep(5)
    assert not tally.status().failures
