"""PySyncObj, which is Raft over TCP: the counter on three replicas, each in a process of its own."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated

from rayrdma.actors.laboratory.call_benchmark import Contender

from .calls import PATIENCE
from .followers import REPLICAS, ended, followers
from .servers import HOST, free_ports


class Replicated(SyncObj):  # type: ignore[misc]
    """A replica of the counter.

    Args:
        led_here: whether replica 0 leads, else one of the others does: who is not to lead has much patience.
    """

    def __init__(self, id: int, addresses: Sequence[str], led_here: bool) -> None:
        patience = 1 if led_here == (id == 0) else 100
        conf = SyncObjConf(
            appendEntriesUseBatch=False,  # else each command waits for others, for up to 50 ms
            raftMinTimeout=0.4 * patience,  # as usual, and so the next one
            raftMaxTimeout=1.4 * patience,
            connectionTimeout=3.5 * patience,
            connectionRetryTime=0.05,
        )
        # It warns of entries that come twice, as they do whenever many are under way.
        logging.getLogger("pysyncobj").disabled = True
        logging.getLogger("pysyncobj.syncobj").disabled = True
        super().__init__(addresses[id], [each for each in addresses if each != addresses[id]], conf)
        self.value = 0

    @replicated  # type: ignore[untyped-decorator]
    def add(self, amount: int) -> int:
        """0 for a read: that of the value itself may be stale."""
        self.value += amount
        return self.value

    def ask(self, amount: int) -> Any:
        """`add`, and wait for the answer.

        Raises:
            OSError: nobody knows whether it was carried out.
        """
        try:
            return self.add(amount, sync=True, timeout=PATIENCE)
        except SyncObjException as error:
            raise ConnectionError(str(error)) from error


@contextmanager
def raft(led_here: bool) -> Iterator[Contender]:
    """The counter, as replica 0 has it, which is in this process."""
    addresses = [f"{HOST}:{port}" for port in free_ports(REPLICAS)]
    with followers(follow, addresses, led_here) as processes:
        replica = Replicated(0, addresses, led_here)
        try:
            while not (replica.isReady() and all(map(replica.isNodeConnected, replica.otherNodes))):
                ended(processes)
                time.sleep(0.01)
            yield Contender(
                "PySyncObj",
                lambda: replica.ask(1),
                lambda: replica.ask(0),
                lambda: processes[addresses.index(replica._getLeader().address) - 1].kill(),
            )
        finally:
            replica.destroy()


def follow(id: int, addresses: Sequence[str], led_here: bool) -> None:
    """In a process of its own."""
    Replicated(id, addresses, led_here)
    while True:
        time.sleep(PATIENCE)
