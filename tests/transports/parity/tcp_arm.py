"""The arm over TCP: the memories are in shared memory, and no party maps them."""

from __future__ import annotations

from rayrdma.transports.tcp import TcpEnd, TcpServer
from rayrdma.transports.wire_format import FrameConnection

from . import forked
from .forked import ForkedWorker
from .live import open_ledger
from .party import MEMORIES, REGIONS, Party
from .shm_arm import ShmArm, serve


def make_party(process: int, address: str, life: int, instance: int, ledger: str) -> Party:
    ends = [TcpEnd(address, memory, process, life) for memory in range(MEMORIES)]
    return Party(process, [FrameConnection(end, REGIONS, instance) for end in ends], open_ledger(ledger))


class TcpArm(ShmArm):
    """Segments that one server operates on."""

    name = "tcp"

    def __init__(self) -> None:
        super().__init__()
        forked.preload([__name__])
        self._lives = 0
        self._server = TcpServer(
            "tcp://127.0.0.1:*",
            lambda process: "secret",
            lambda memory, process: serve(self._segments[memory], process),
        )

    def _make_worker(self, process: int) -> ForkedWorker:
        self._lives += 1
        address = f"{self._server.address}|secret"
        return ForkedWorker(make_party, process, address, self._lives, self.instance, self.ledger_path)
