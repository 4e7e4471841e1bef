"""Measure the latency of individual round trips on Ray: memory writes, actor calls and ZeroMQ messages."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from queue import SimpleQueue
from typing import Any, NamedTuple

import ray

from rayrdma.model.operations import WRITE
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Record, Region
from rayrdma.system.ray_support.cluster import ray_session
from rayrdma.transports.direct import Direct, Plain
from rayrdma.transports.links import Inbox, Outbox
from rayrdma.transports.ray_channel import RayEnd, RayServer, sender
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.wire_format import FrameConnection

FRAME = b"x" * 64


class Ping(Record, frozen=True):
    """A message of about 64 bytes."""

    payload: bytes


class RoundTrips(NamedTuple):
    """Round-trip times in nanoseconds, one per sample.

    The samples of `message` and `actor_call` were taken alternately, so that they are comparable.
    """

    channel_write: list[int]
    message: list[int]
    actor_call: list[int]
    majority_of_calls: list[int]


class EchoServer:
    """The server actor, which responds to every kind of round trip that `TimedCaller` measures."""

    def __init__(self, folder: str) -> None:
        self._inbox = Inbox(f"ipc://{folder}/answerer")
        self._outbox = Outbox(1, {0: f"ipc://{folder}/asker"})
        regions = as_bytes([Region("plain", 1, everyone(1), of=Plain)])
        service = MemoryService(ShmConnection(Segment.create(f"{folder}/memory", 1, regions), regions, 0, 0), regions)
        self._server = RayServer(lambda _: service)

    def echo(self, data: bytes) -> bytes:
        """Return ``data`` unchanged, to measure the cost of an empty actor call."""
        return data

    def execute(self, frame: bytes) -> bytes | None:
        """Execute a memory operation that arrives over ray-channel."""
        return self._server.apply(0, frame)

    def pong(self, count: int) -> None:
        """Reply to each of the next ``count`` messages with a `Ping`."""
        while count:
            envelope = self._inbox.receive()
            if envelope is None:
                self._inbox.wait(1)
            else:
                self._outbox.offer(0, Ping(FRAME))
                count -= 1


class TimedCaller:
    """The client actor, which starts the round trips and times them."""

    def __init__(self, folder: str) -> None:
        self._inbox = Inbox(f"ipc://{folder}/asker")
        self._outbox = Outbox(0, {1: f"ipc://{folder}/answerer"})
        self._region = Region("plain", 1, everyone(1), of=Plain)

    def writes(self, answerer: Any, samples: int) -> list[int]:
        """Time memory writes over ray-channel, in nanoseconds."""
        replies: SimpleQueue[None] = SimpleQueue()
        connection = FrameConnection(RayEnd(sender(answerer.execute), lambda: replies.put(None)), [self._region], 0)
        write = Direct(WRITE, Plain(FRAME[:48]))
        times = []
        for _ in range(samples):
            start = time.perf_counter_ns()
            connection.post(write)
            replies.get()
            connection.poll()
            times.append(time.perf_counter_ns() - start)
        return times

    def majorities(self, answerers: list[Any], samples: int) -> list[int]:
        """Call all ``answerers`` in each sample, and return the nanoseconds until a majority has responded."""
        times = []
        for _ in range(samples):
            start = time.perf_counter_ns()
            calls = [answerer.echo.remote(FRAME) for answerer in answerers]
            _, late = ray.wait(calls, num_returns=len(calls) // 2 + 1)
            times.append(time.perf_counter_ns() - start)
            ray.wait(late, num_returns=len(late))
        return times

    def messages(self, answerer: Any, samples: int) -> tuple[list[int], list[int]]:
        """Time message round trips and actor calls alternately. Return both in nanoseconds."""
        done = answerer.pong.remote(samples)
        messages, calls = [], []
        for _ in range(samples):
            start = time.perf_counter_ns()
            self._outbox.offer(1, Ping(FRAME))
            while self._inbox.receive() is None:
                self._inbox.wait(1)
            messages.append(time.perf_counter_ns() - start)
            start = time.perf_counter_ns()
            ray.get(answerer.echo.remote(FRAME))
            calls.append(time.perf_counter_ns() - start)
        ray.get(done)
        return messages, calls


def time_round_trips(samples: int) -> RoundTrips:
    """Measure ``samples`` round trips of each kind, on the running Ray cluster or on a temporary local one."""
    folder = tempfile.mkdtemp(prefix="rayrdma-")
    try:
        with ray_session():
            for i in range(3):
                os.mkdir(f"{folder}/{i}", 0o700)
            make = ray.remote(num_cpus=0, max_restarts=0, max_concurrency=4)
            answerers = [make(EchoServer).remote(f"{folder}/{i}") for i in range(3)]
            caller = make(TimedCaller).remote(f"{folder}/0")
            writes = ray.get(caller.writes.remote(answerers[0], samples))
            messages, calls = ray.get(caller.messages.remote(answerers[0], samples))
            majorities = ray.get(caller.majorities.remote(answerers, samples))
            for actor in (caller, *answerers):
                ray.kill(actor)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return RoundTrips(writes, messages, calls, majorities)
