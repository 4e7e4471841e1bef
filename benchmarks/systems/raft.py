"""The PySyncObj contender (Raft over TCP): the counter on three replicas, each in its own process."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated

from benchmarks.systems.call_actors import Contender
from benchmarks.systems.calls import CONTENDER_CALL_TIMEOUT_S
from benchmarks.systems.servers import HOST
from rayrdma.laboratory.bench.followers import REPLICAS, all_exited, followers
from tests.ports import free_port


class RaftCounter(SyncObj):  # type: ignore[misc]
    """One PySyncObj replica of the counter.

    Args:
        id: this replica's index in ``addresses``.
        addresses: the "host:port" addresses of all replicas.
        led_here: whether replica 0 should lead. If False, one of the others leads. Replicas that should not lead get
            election timeouts that are 100 times longer.
    """

    def __init__(self, id: int, addresses: Sequence[str], led_here: bool) -> None:
        timeout_factor = 1 if led_here == (id == 0) else 100
        conf = SyncObjConf(
            appendEntriesUseBatch=False,  # batching would delay each command by up to 50 ms
            raftMinTimeout=0.4 * timeout_factor,  # 0.4 and 1.4 are PySyncObj's defaults
            raftMaxTimeout=1.4 * timeout_factor,
            connectionTimeout=3.5 * timeout_factor,
            connectionRetryTime=0.05,
        )
        # PySyncObj warns about duplicate entries, which are normal when many calls are in flight.
        logging.getLogger("pysyncobj").disabled = True
        logging.getLogger("pysyncobj.syncobj").disabled = True
        super().__init__(addresses[id], [each for each in addresses if each != addresses[id]], conf)
        self.value = 0

    @replicated  # type: ignore[untyped-decorator]
    def add(self, amount: int) -> int:
        """Add ``amount`` and return the new value. A read adds 0, because reading ``value`` directly may be stale."""
        self.value += amount
        return self.value

    def add_and_wait(self, amount: int) -> Any:
        """Call `add` and wait for its result.

        Raises:
            OSError: the call failed, and it is unknown whether it was applied.
        """
        try:
            return self.add(amount, sync=True, timeout=CONTENDER_CALL_TIMEOUT_S)
        except SyncObjException as error:
            raise ConnectionError(str(error)) from error


@contextmanager
def raft(led_here: bool) -> Iterator[Contender]:
    """Start the three replicas, and yield a contender that calls replica 0, which runs in this process."""
    addresses = [f"{HOST}:{free_port()}" for _ in range(REPLICAS)]
    with followers(follow, addresses, led_here) as processes:
        replica = RaftCounter(0, addresses, led_here)
        try:
            while not (replica.isReady() and all(map(replica.isNodeConnected, replica.otherNodes))):
                all_exited(processes)
                time.sleep(0.01)
            yield Contender(
                "PySyncObj",
                lambda: replica.add_and_wait(1),
                lambda: replica.add_and_wait(0),
                lambda: processes[addresses.index(replica._getLeader().address) - 1].kill(),
            )
        finally:
            replica.destroy()


def follow(id: int, addresses: Sequence[str], led_here: bool) -> None:
    """Run replica ``id`` until it is killed. Runs in a child process."""
    RaftCounter(id, addresses, led_here)
    while True:
        time.sleep(CONTENDER_CALL_TIMEOUT_S)
