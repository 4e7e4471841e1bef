"""A live process writes the same to several memories of its host in one call, whichever of them it names."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from rayrdma.laboratory.bench.arena import lone_process
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import ENCODE, Region
from rayrdma.model.signatures import Identity, Signer, Verifier
from rayrdma.system.process.live_process import LiveProcess
from rayrdma.transports.shm import Endpoint, Segment, ShmConnection, ShmFan

SLOTS = Region("slots", 2, exclusive_writer(0, 2), legal_change=exclusive_write_to_caller)


@pytest.fixture
def segments() -> Iterator[list[Segment]]:
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="rayrdma-test-") as folder:
        yield [Segment.create(Path(folder) / str(memory), 2, [SLOTS]) for memory in range(4)]


class Counting(ShmConnection):
    """Counts what does not go the short way."""

    posted = 0

    def post(self, operation: Any) -> Any:
        self.posted += 1
        return super().post(operation)


def process_at(connections: Sequence[Counting], segments: Sequence[Segment]) -> LiveProcess:
    signer, fans = Signer(0), {"slots": ShmFan(segments, SLOTS, 0, 0)}
    return lone_process(2, [SLOTS], connections, fans, Identity(signer, Verifier({0: signer.public})))


def test_any_choice_of_memories_is_written_in_one_call(segments: list[Segment]) -> None:
    connections = [Counting(segment, [SLOTS], 0, 0) for segment in segments]
    process = process_at(connections, segments)
    looks = [Endpoint(segment, SLOTS, 1, 0) for segment in segments]
    outcomes: dict[tuple[int, ...], list[Any]] = {}

    async def write(*memories: int) -> None:
        writes = process.write_all(memories, "slots", 1, str(memories))
        outcomes[memories] = [write.value if write.done else None for write in writes]

    async def write_each(need: int) -> None:
        outcomes[()] = [await process.write_each("slots", 1, "each", need)]

    process.start(write(0, 1, 2, 3))
    process.start(write(3, 1))
    process.start(write())
    assert [look.read(1) for look in looks] == [ENCODE(str(of)) for of in 2 * ((0, 1, 2, 3), (3, 1))]
    looks[1].change_permission(exclusive_writer(1, 2))
    process.start(write(0, 1, 2))
    process.start(write(3, 2, 1, 0))
    segments[3].crash(0)
    process.start(write(3, 2))
    process.start(write(2, 0))  # though memory 3 will never answer
    assert outcomes == {
        (0, 1, 2, 3): [], (3, 1): [], (): [], (0, 1, 2): [ACK, NAK, ACK], (3, 2, 1, 0): [ACK, ACK, NAK, ACK],
        (3, 2): [None, ACK], (2, 0): [],
    }, "none are told where all have acked"  # fmt: skip
    assert [connection.posted for connection in connections] == [0] * 4
    process.start(write_each(2))
    assert outcomes[()] == [NAK]
    assert [connection.posted for connection in connections] == [1, 1, 1, 0], (
        "one is under way, so the others were asked one by one"
    )
    assert looks[0].read(1) == ENCODE("each")
