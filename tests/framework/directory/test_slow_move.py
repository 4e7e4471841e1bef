"""A caller that moves a member into its own job keeps that move for as long as it lives."""

import time

import pytest

import rayrdma
from rayrdma.framework.directory.create import leave_pool_for_modules
from rayrdma.framework.services import member_move
from rayrdma.system.ray_support.nodes import this_job
from tests.simulated import in_client


def move(things):
    leave_pool_for_modules(things._actor._router.ref)
    return this_job()


@pytest.mark.parametrize("dies", [False, True])
def test_the_controller_takes_over_a_move_only_from_a_caller_that_has_died(world, dies):
    def create_slowly(*args, **kwargs):
        if (job := this_job()) != pools_job:
            time.sleep(30)
        creators.append(job)
        return create_actor(*args, **kwargs)

    things = rayrdma.Dict("things")
    things["before"] = 1
    pools_job = this_job()
    creators = []
    create_actor = member_move.create_actor
    world.linker.patch(member_move, "create_actor", create_slowly)
    mover = in_client(world, move, things)
    time.sleep(20)
    if dies:
        world.kernel.kill(mover.process)
    assert things["before"] == 1
    assert creators == [pools_job if dies else mover.result()]
    assert things._actor.status().moved
