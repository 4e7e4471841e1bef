"""Round trips on Ray, timed one by one: channels, actor calls and messages."""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
import time
from typing import Any, NamedTuple

import ray

from rayrdma.actors.ray_support.cluster import ray_session
from rayrdma.model.operations import WRITE
from rayrdma.model.permissions import everyone
from rayrdma.model.regions import Record, Region
from rayrdma.transports.connection import PENDING
from rayrdma.transports.direct import Direct, Plain
from rayrdma.transports.frames import FrameConnection
from rayrdma.transports.links import Inbox, Outbox
from rayrdma.transports.ray_channel import (
    ChannelEnd,
    ChannelServer,
    forget_semaphores,
    make_channel,
    this_actor,
)
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection

FRAME = b"x" * 64


class Ping(Record, frozen=True):
    """A message of about 64 bytes."""

    payload: bytes


class RoundTrips(NamedTuple):
    """Times in nanoseconds, one a sample; what stands in one line was measured in turns."""

    bare_channel: list[int]
    channel_write: list[int]
    message: list[int]
    actor_call: list[int]
    majority_of_calls: list[int]


class Answerer:
    """The other end of everything that is timed."""

    def __init__(self, folder: str) -> None:
        self._inbox = Inbox(f"ipc://{folder}/answerer", 2)
        self._inbox.start(0)
        self._outbox = Outbox(1, {0: f"ipc://{folder}/asker"})
        regions = as_bytes([Region("plain", 1, everyone(1), of=Plain)])
        self._service = MemoryService(
            ShmConnection(Segment.create(f"{folder}/memory", 1, regions), regions, 0, 0), regions
        )
        self._kept: list[Any] = []

    def where(self) -> str:
        """This actor's node."""
        return str(ray.get_runtime_context().get_node_id())

    def echo(self, data: bytes) -> bytes:
        """An actor call that does nothing."""
        return data

    def bare(self, requests: Any, reader: Any, node: str) -> Any:
        """Answer every read of a channel by a write, and nothing else."""
        replies = make_channel(reader, node, 1024)

        def answer() -> None:
            requests.ensure_registered_as_reader()
            while True:
                replies.write(requests.read())

        self._kept.append(replies)
        threading.Thread(target=answer, daemon=True).start()
        return replies

    def serve(self, requests: Any, reader: Any, node: str) -> Any:
        """Answer as a memory does."""
        replies = make_channel(reader, node, 1024)
        self._kept.append(ChannelServer(self._service, 0, requests, replies))
        return replies

    def pong(self, count: int) -> None:
        """Send every message back."""
        forget_semaphores()
        while count:
            envelope = self._inbox.receive()
            if envelope is None:
                self._inbox.wait(1)
            else:
                self._outbox.send(0, 0, 0, Ping(FRAME))
                count -= 1


class TimedCaller:
    """The process that times."""

    def __init__(self, folder: str) -> None:
        self._inbox = Inbox(f"ipc://{folder}/asker", 2)
        self._inbox.start(0)
        self._outbox = Outbox(0, {1: f"ipc://{folder}/answerer"})
        self._region = Region("plain", 1, everyone(1), of=Plain)

    def channels(self, answerer: Any, samples: int) -> tuple[list[int], list[int]]:
        """A bare round trip and a write over ray-channel, in turns, in nanoseconds."""
        here, there = ray.get_runtime_context().get_node_id(), ray.get(answerer.where.remote())
        requests = make_channel(answerer, there, 1024)
        replies = ray.get(answerer.bare.remote(requests, this_actor(), here))
        asked = make_channel(answerer, there, 1024)
        end = ChannelEnd(asked, ray.get(answerer.serve.remote(asked, this_actor(), here)))
        end.greet()
        requests.write(FRAME)
        replies.read(timeout=30)
        forget_semaphores()
        connection = FrameConnection(end, [self._region], 0)
        write = Direct(WRITE, Plain(FRAME[:48]))
        bare: list[int] = []
        writes: list[int] = []
        clock = time.perf_counter_ns
        for _ in range(samples):
            start = clock()
            requests.write(FRAME)
            replies.read(timeout=30)
            bare.append(clock() - start)
            start = clock()
            response = connection.post(write)
            while response is PENDING:
                response = connection.poll()
            writes.append(clock() - start)
        return bare, writes

    def majorities(self, answerers: list[Any], samples: int) -> list[int]:
        """Rounds of actor calls to all, until a majority has answered."""
        times = []
        for _ in range(samples):
            start = time.perf_counter_ns()
            calls = [answerer.echo.remote(FRAME) for answerer in answerers]
            _, late = ray.wait(calls, num_returns=len(calls) // 2 + 1)
            times.append(time.perf_counter_ns() - start)
            ray.wait(late, num_returns=len(late))
        return times

    def messages(self, answerer: Any, samples: int) -> tuple[list[int], list[int]]:
        """A message there and back, and an actor call, in turns."""
        done = answerer.pong.remote(samples)
        messages, calls = [], []
        for _ in range(samples):
            start = time.perf_counter_ns()
            self._outbox.send(1, 0, 0, Ping(FRAME))
            while self._inbox.receive() is None:
                self._inbox.wait(1)
            messages.append(time.perf_counter_ns() - start)
            start = time.perf_counter_ns()
            ray.get(answerer.echo.remote(FRAME))
            calls.append(time.perf_counter_ns() - start)
        ray.get(done)
        return messages, calls


def time_round_trips(samples: int) -> RoundTrips:
    """Time so many of each, among actors of a Ray session of their own or the one that is there."""
    folder = tempfile.mkdtemp(prefix="rayrdma-")
    try:
        with ray_session():
            for i in range(3):
                os.mkdir(f"{folder}/{i}", 0o700)
            make = ray.remote(num_cpus=0, max_restarts=0, max_concurrency=4)
            answerers = [make(Answerer).remote(f"{folder}/{i}") for i in range(3)]
            asker = make(TimedCaller).remote(f"{folder}/0")
            bare, writes = ray.get(asker.channels.remote(answerers[0], samples))
            messages, calls = ray.get(asker.messages.remote(answerers[0], samples))
            majorities = ray.get(asker.majorities.remote(answerers, samples))
            for actor in (asker, *answerers):
                ray.kill(actor)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return RoundTrips(bare, writes, messages, calls, majorities)
