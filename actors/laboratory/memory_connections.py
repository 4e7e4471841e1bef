"""Connect a process to a memory over RDMA verbs, shared memory, Ray channels, or TCP between nodes.

A *memory* is a set of registers that processes access remotely. It has one *part* for the protocol and one for
heartbeats. A process connects to each part separately, so that protocol operations and heartbeats never wait for each
other.

On a shared-memory graph, a process may reach only its own and its neighbours' memories, and has one connection to each.
For the other memories it gets a connection that costs nothing until it is used, and those memories reject its
operations.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path

import ray

from rayrdma.actors.laboratory.devices import why_no_device
from rayrdma.actors.laboratory.hosted_process import DevicePorts, MemoryConnections
from rayrdma.actors.laboratory.wiring import MemoryAddress, Wiring
from rayrdma.model.regions import Region
from rayrdma.transports.connection import Connection
from rayrdma.transports.ray_channel import ChannelEnd, make_channel, this_actor
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.tcp import TcpEnd
from rayrdma.transports.wire_format import FrameConnection, frame_bytes


def connect(node: str, process: int, address: MemoryAddress, wiring: Wiring, ports: DevicePorts) -> MemoryConnections:
    """Connect a process of this actor, which runs on the Ray node ``node``, to the memory at ``address``."""
    if address.segments is not None:
        return connect_to_segments(process, address.number, address.segments, wiring)
    connections: list[Connection] = []
    answers = None
    reachable = wiring.reaches(process, address.number)
    through_device = reachable and address.agents is not None and not why_no_device()
    for index, (part, layout) in enumerate(wiring.parts_of(address.number).items()):
        if through_device and address.agents is not None:
            connections.append(ports.connect(process, part, address.agents[index], layout, wiring.scenario.n))
            continue
        if reachable and address.node == node and not wiring.tcp:
            connections.append(FrameConnection(_channels(node, process, address, part, layout), layout))
            continue
        end = TcpEnd(f"{address.server}|{ports.secret}", part, process, life=0)
        if reachable and part >= 0:
            answers = end.fileno()
        connections.append(FrameConnection(end, layout))
    return MemoryConnections(*connections, answers=answers)


def connect_to_segments(process: int, memory: int, paths: Iterable[str | Path], wiring: Wiring) -> MemoryConnections:
    """Connect a process to a memory that uses the shm transport. ``paths`` are the segment files of its parts."""
    segments = [Segment.attach(path) for path in paths]
    parts = wiring.parts_of(memory).values()
    connections = [ShmConnection(segment, part, process, 0) for segment, part in zip(segments, parts, strict=True)]
    return MemoryConnections(*connections, segment=segments[0])


def _channels(node: str, process: int, address: MemoryAddress, part: int, layout: Sequence[Region]) -> ChannelEnd:
    requests = make_channel(address.actor, address.node, frame_bytes(layout))
    replies = ray.get(address.actor.accept.remote(part, process, requests, this_actor(), node))
    end = ChannelEnd(requests, replies)
    end.greet()
    return end
