"""Measure the latency of individual round trips on Ray: channels, actor calls and ZeroMQ messages."""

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
from rayrdma.transports.links import Inbox, Outbox
from rayrdma.transports.ray_channel import (
    ChannelEnd,
    ChannelServer,
    make_channel,
    this_actor,
    unlink_semaphores,
)
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.wire_format import FrameConnection

FRAME = b"x" * 64


class Ping(Record, frozen=True):
    """A message of about 64 bytes."""

    payload: bytes


class RoundTrips(NamedTuple):
    """Round-trip times in nanoseconds, one per sample.

    The samples of `bare_channel` and `channel_write` were taken alternately, as were those of `message` and
    `actor_call`, so that each pair is comparable.
    """

    bare_channel: list[int]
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
        self._service = MemoryService(
            ShmConnection(Segment.create(f"{folder}/memory", 1, regions), regions, 0, 0), regions
        )
        self._keep_alive: list[Any] = []

    def where(self) -> str:
        """Return the id of this actor's Ray node."""
        return str(ray.get_runtime_context().get_node_id())

    def echo(self, data: bytes) -> bytes:
        """Return ``data`` unchanged, to measure the cost of an empty actor call."""
        return data

    def bare(self, requests: Any, reader: Any, node: str) -> Any:
        """Start a thread that echoes everything from the channel ``requests``. Return the channel for the replies."""
        replies = make_channel(reader, node, 1024)

        def answer() -> None:
            requests.ensure_registered_as_reader()
            while True:
                replies.write(requests.read())

        self._keep_alive.append(replies)
        threading.Thread(target=answer, daemon=True).start()
        return replies

    def serve(self, requests: Any, reader: Any, node: str) -> Any:
        """Serve memory operations from the channel ``requests``. Return the channel for the replies."""
        replies = make_channel(reader, node, 1024)
        self._keep_alive.append(ChannelServer(self._service, 0, requests, replies))
        return replies

    def pong(self, count: int) -> None:
        """Reply to each of the next ``count`` messages with a `Ping`."""
        unlink_semaphores()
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

    def channels(self, answerer: Any, samples: int) -> tuple[list[int], list[int]]:
        """Time raw channel round trips and memory writes over ray-channel alternately. Return both in nanoseconds."""
        local_node, remote_node = ray.get_runtime_context().get_node_id(), ray.get(answerer.where.remote())
        requests = make_channel(answerer, remote_node, 1024)
        replies = ray.get(answerer.bare.remote(requests, this_actor(), local_node))
        write_requests = make_channel(answerer, remote_node, 1024)
        end = ChannelEnd(write_requests, ray.get(answerer.serve.remote(write_requests, this_actor(), local_node)))
        end.greet()
        requests.write(FRAME)
        replies.read(timeout=30)
        unlink_semaphores()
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
            bare, writes = ray.get(caller.channels.remote(answerers[0], samples))
            messages, calls = ray.get(caller.messages.remote(answerers[0], samples))
            majorities = ray.get(caller.majorities.remote(answerers, samples))
            for actor in (caller, *answerers):
                ray.kill(actor)
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    return RoundTrips(bare, writes, messages, calls, majorities)
