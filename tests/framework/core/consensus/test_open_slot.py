"""A read at the leader waits for the slot in flight, because a follower may already have returned that slot's value.

The leader must confirm its leadership on a majority without committing the slot. That takes a memory that is behind and
acknowledges earlier slots alone, which happens here because a write of missing slots stops where the ring wraps around.
"""

from __future__ import annotations

from contextlib import closing

from rayrdma.framework.core.client.pipeline import Call
from rayrdma.laboratory.log_harness.replicated_log import SWAP, Client, Driver, ReplicatedLog
from rayrdma.laboratory.simulator.kernel import Kernel
from rayrdma.laboratory.simulator.schedule import Constant
from rayrdma.model.regions import Value
from tests.mutation import known

LEADER, FOLLOWER, CLIENT = range(3)
PROMPT, SILENT, BEHIND = range(3)
"""The memories. The first two store the open slot at once, but only the first acknowledges it."""
SWAP_AT, FOLLOWER_READ_AT, LEADER_READ_AT, BEHIND_UNTIL, SILENT_UNTIL = 100, 105, 115, 120, 200


class HeldAcks(Constant):
    """Every leg takes one delay, except for the responses of two memories to the leader."""

    def answer(self, process: int, memory: int, now: int) -> int:
        if process == LEADER and memory == BEHIND:
            return max(1, BEHIND_UNTIL - now)
        if process == LEADER and memory == SILENT and now >= SWAP_AT:
            return max(1, SILENT_UNTIL - now)
        return 1


def read_at_follower_then_leader(log: type[ReplicatedLog]) -> list[bytes]:
    """Return the results of two consecutive reads, both sent while the swap from "old" to "new" is in flight."""
    results: list[bytes] = []

    class Scripted(log):  # type: ignore[misc, valid-type]
        clients = 1

        async def propose(self, value: Value) -> None:
            process = self.process
            if process.id != CLIENT:
                return await super().propose(value)
            client = Client(process, self.replicas, "client")
            writer = Driver(client)
            with process.nursery() as nursery:
                nursery.start(client.listen())
                await process.sleep(1)
                for _ in range(2, self.shape.ring):  # slot 1 opens the session, and the next swap wraps around
                    await writer.call(Call(SWAP, b"old"))
                await process.sleep(SWAP_AT - kernel.now)
                nursery.start(writer.call(Call(SWAP, b"new")))
                for replica, time in (FOLLOWER, FOLLOWER_READ_AT), (LEADER, LEADER_READ_AT):
                    await process.sleep(time - kernel.now)
                    results.append(await client.read(replica))

    with closing(Kernel(Scripted, ("",) * 3, 3, HeldAcks())) as kernel:
        kernel.run(event_limit=5_000)
    return results


def test_the_leader_does_not_return_an_older_value_than_a_follower_did() -> None:
    assert read_at_follower_then_leader(ReplicatedLog) == [b"new", b"new"]
    mutant = known("replicated-log: the leader's read does not wait for the open slot, though followers may know it")
    assert read_at_follower_then_leader(mutant.build()) == [b"new", b"old"]
