"""A replica that loads a snapshot, and does not reproduce its tail, suspects the methods in that tail."""

import asyncio
from itertools import count

from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.consensus.sessions import POSITIONS_PER_SLOT
from rayrdma.framework.core.coroutines.machine import CoroutineMachine
from rayrdma.framework.core.executor.auditor import Host
from rayrdma.framework.core.executor.factory import create_sessions
from rayrdma.framework.core.executor.follower import LOST_RESULT
from rayrdma.framework.core.serde.calls import NO_ARGUMENTS

OUTSIDE = count(1)


class Unrepeatable:
    def __init__(self):
        self.total = 0

    async def block_snapshots(self):
        before = self.total
        await asyncio.Event().wait()
        return before

    def draw(self):
        self.total += next(OUTSIDE)


def new_sessions(verify=False):
    return create_sessions(
        CoroutineMachine(Unrepeatable()), 9, MemorySet(0, (0,)), 1 << 20, 1 << 20, Host(verify=verify)
    )


def test_the_methods_of_the_tail_are_suspected_and_not_the_event_loop():
    leader, follower = new_sessions(), new_sessions()
    for slot, method in enumerate(["block_snapshots", "draw"], 1):
        leader.machine.call(method, NO_ARGUMENTS, Moment(slot, slot, key=b"key"))
    follower.restore(leader.snapshot())
    difference = follower.verifier.differences[""]
    assert difference.suspects == (("Unrepeatable.block_snapshots",), ("Unrepeatable.draw",))
    assert difference.text.startswith("replaying Unrepeatable.block_snapshots or Unrepeatable.draw produces")


def test_with_verify_a_result_from_the_snapshot_is_not_served_unless_its_tail_is_reproduced():
    leader, follower = new_sessions(verify=True), new_sessions(verify=True)
    methods = enumerate(["block_snapshots", "draw"], 1)
    commands = [Command(POSITIONS_PER_SLOT, number, 1, method, NO_ARGUMENTS) for number, method in methods]
    leader.apply(1, Batch(3, 0, (Open("a"), *commands), 0))
    follower.restore(leader.snapshot())
    ticket, result = follower.apply(2, Batch(4, 0, tuple(commands), 0))
    assert (ticket, result) == (leader.cached_result(commands[0]), LOST_RESULT)
