"""Moves blobs between a replica and the nodes of its memories.

Blobs have a TCP connection of their own to each node, so that small entries do not wait behind them. That is so even if
the log uses RDMA, because only a node's own process can create a file. All code runs under the replica's lock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

import msgspec

from rayrdma.framework.common import background_failures
from rayrdma.framework.core.consensus.carrier import RETRY_AFTER_MS, Carrier
from rayrdma.framework.node.blob_service import (
    BLOB_PART,
    BlobReply,
    BlobRequest,
    BlobService,
    Fetch,
    Pin,
    Release,
)
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.model.process import Process
from rayrdma.model.regions import ENCODE
from rayrdma.system.steady_clock import monotonic
from rayrdma.transports.blobs.blob import Blob, with_file
from rayrdma.transports.blobs.bundle import Bundle, blob_ids_in, blobs_of, lacks_blobs
from rayrdma.transports.tcp import TcpEnd

MIN_POLL_MS, MAX_POLL_MS, POLL_DIVISOR = 0.25, 200.0, 8
"""A request to another node is polled after this share of its duration so far, within these bounds."""
IDS_PER_REQUEST = 512
"""Bounds the time for which a request keeps a node's TCP thread from serving heartbeats."""
UNUSED_RELEASE_INTERVAL_S = 60.0
"""How often a replica that has never seen a blob releases pins all the same. A dead leader may have left some."""
PIN_JOB = "copying a large value"

_decode_reply = msgspec.msgpack.Decoder(tuple[int, BlobReply]).decode


class _RemoteNode:
    """The connection to another node's `BlobService`. Tasks take turns, because it carries one request at a time."""

    def __init__(self, process: Process, end: TcpEnd) -> None:
        self._process = process
        self.end = end
        self._queue: deque[object] = deque()
        self._turn_ended = process.signal()

    async def ask(self, memory: int, request: BlobRequest) -> BlobReply:
        ticket = object()
        self._queue.append(ticket)
        try:
            while self._queue[0] is not ticket:
                await self._turn_ended.next()
            return await self._exchange(memory, request)
        finally:
            self._queue.remove(ticket)
            self._turn_ended.happens()

    async def _exchange(self, memory: int, request: BlobRequest) -> BlobReply:
        number = self.end.number()
        self.end.submit(ENCODE((number, memory, request)))
        waited_ms = 0.0
        while True:
            while (frame := self.end.take()) is not None:
                replied_to, reply = _decode_reply(frame)
                if replied_to == number:  # any other reply is for a task that was cancelled
                    return reply
            pause_ms = min(max(waited_ms / POLL_DIVISOR, MIN_POLL_MS), MAX_POLL_MS)
            await self._process.sleep(pause_ms)
            waited_ms += pause_ms


class BlobCarrier(Carrier):
    """The carrier of one incarnation of a replica.

    Args:
        actor_id: the id under which background failures are reported.
    Attributes:
        service: serves the memories of this node.
    """

    def __init__(self, process: Process, log_dir: LogDirectory, life: int, actor_id: str) -> None:
        super().__init__(process)
        self._log_dir = log_dir
        self._life = life
        self._actor_id = actor_id
        self.service = BlobService(log_dir)
        self._nodes: dict[str, _RemoteNode] = {}  # by address
        self._has_seen_blobs = False
        self._failing_jobs: set[str] = set()
        self._release_bounds: dict[tuple[int, str], int] = {}  # the releases in flight, by memory and region
        self._released_at: dict[tuple[int, str], float] = {}
        self._release_tasks = process.nursery()

    async def try_pin(self, memory: int, region: str, number: int, values: Sequence[bytes]) -> str:
        blobs = blobs_of(values)
        if not blobs:
            return ""
        self._has_seen_blobs = True
        ids = [*blobs]
        groups = (ids[start : start + IDS_PER_REQUEST] for start in range(0, len(ids), IDS_PER_REQUEST))
        requests = deque(Pin(region, number, dict.fromkeys(group)) for group in groups)
        while requests:
            reply = await self._ask(memory, requests.popleft())
            if reply.problem:
                return reply.problem
            requests.extend(Pin(region, number, {each: blobs[each].content}) for each in reply.missing)
        return ""

    async def pin(self, memory: int, region: str, number: int, values: Sequence[bytes]) -> None:
        job = f"{PIN_JOB} to the {region} of log copy {memory}"
        problem = await self.try_pin(memory, region, number, values)
        if problem:
            background_failures.report(self._actor_id, job, EnvironmentProblem(problem))
            self._failing_jobs.add(job)
            try:
                await super().pin(memory, region, number, values)
            finally:
                if job in self._failing_jobs:  # after `close`, only the garbage collector gets here
                    background_failures.resolve(self._actor_id, job)

    async def fetch(self, memory: int, data: bytes) -> bytes | None:
        if not lacks_blobs(data):
            return data
        self._has_seen_blobs = True
        blobs = {}
        for blob_id in blob_ids_in(data):
            blob = self._log_dir.blobs.find(blob_id) or await self._download(memory, blob_id)
            if blob is None:
                return None
            blobs[blob_id] = blob
        return Bundle(data, blobs)

    async def _download(self, memory: int, blob_id: str) -> Blob | None:
        while (reply := await self._ask(memory, Fetch(blob_id))).problem:
            await self.process.sleep(RETRY_AFTER_MS)
        return None if reply.content is None else with_file(Blob(blob_id, reply.content), self._log_dir.blobs.put)

    def release(self, memory: int, region: str, below: int) -> None:
        key = memory, region
        now = monotonic()
        if not self._has_seen_blobs and now < self._released_at.setdefault(key, now) + UNUSED_RELEASE_INTERVAL_S:
            return
        self._released_at[key] = now
        is_in_flight = key in self._release_bounds
        self._release_bounds[key] = max(below, self._release_bounds.get(key, below))
        if not is_in_flight:
            self._release_tasks.tidy()
            self._release_tasks.start(self._send_releases(memory, region))

    async def _send_releases(self, memory: int, region: str) -> None:
        sent = None
        while sent != self._release_bounds[memory, region]:
            sent = self._release_bounds[memory, region]
            await self._ask(memory, Release(region, sent))
        del self._release_bounds[memory, region]

    async def _ask(self, memory: int, request: BlobRequest) -> BlobReply:
        segments = self._log_dir.segments
        if (segments.single_node and memory in segments.active_set.memories) or segments.local([memory]):
            reply = self.service.execute(memory, request)
        else:
            reply = await self._node_of(memory).ask(memory, request)
        if reply.has_crashed:
            await self.process.event()  # a crashed memory never responds
        return reply

    def _node_of(self, memory: int) -> _RemoteNode:
        address = self._log_dir.locate_memory(memory).address
        if address not in self._nodes:
            self._nodes[address] = _RemoteNode(self.process, TcpEnd(address, BLOB_PART, self.process.id, self._life))
        return self._nodes[address]

    def close(self) -> None:
        """Close the connections, and withdraw the reports of failures."""
        for node in self._nodes.values():
            node.end.close()
        while self._failing_jobs:
            background_failures.resolve(self._actor_id, self._failing_jobs.pop())
