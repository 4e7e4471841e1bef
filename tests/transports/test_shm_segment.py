"""Segments, endpoints and connections of the shm transport, in one process."""

from __future__ import annotations

import os
import resource
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from rayrdma.model.errors import UsageError, ValueTooLarge
from rayrdma.model.operations import CHANGE_PERMISSION, COMPARE_AND_SWAP, READ, READ_REGION, WRITE
from rayrdma.model.outcomes import ACK, NAK
from rayrdma.model.permissions import Permission, everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import Region
from rayrdma.transports.connection import PENDING
from rayrdma.transports.shm import BadSegment, Endpoint, NoRoom, Segment, ShmConnection, ShmFan, compiled, words
from rayrdma.transports.shm.context import new_context, read_permission
from rayrdma.transports.shm.layout import encode_rights
from rayrdma.transports.shm.segment import InstanceSwitch
from tests.transports.parity.party import Op

N = 3
SLOTS = Region("slots", N, exclusive_writer(0, N), bytes, exclusive_write_to_caller, register_bytes=100)
NOTES = Region("notes", 2, everyone(N), int)


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/dev/shm", prefix="rayrdma-test-") as name:
        yield Path(name)


@pytest.fixture
def segment(directory: Path) -> Iterator[Segment]:
    with Segment.create(directory / "memory", N, [SLOTS, NOTES]) as segment:
        yield segment


def endpoints(segment: Segment, region: Region = SLOTS, instance: int = 0) -> list[Endpoint]:
    return [Endpoint(segment, region, process, instance) for process in range(segment.process_count)]


# The file


def test_a_segment_is_for_its_user_alone(segment: Segment) -> None:
    assert stat.S_IMODE(segment.path.stat().st_mode) == 0o600


def test_whoever_attaches_finds_the_same_memory(segment: Segment) -> None:
    endpoints(segment)[0].write(1, b"hello")
    script = (
        "from rayrdma.transports.shm import *\nfrom rayrdma.model.permissions import *\n"
        "from rayrdma.model.regions import Region\n"
        f"segment = Segment.attach({str(segment.path)!r})\n"
        f"region = Region('slots', {N}, exclusive_writer(0, {N}), bytes, register_bytes=100)\n"
        "print(segment.process_count, list(segment.regions), Endpoint(segment, region, 2, 0).read_region())"
    )
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    found = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True, check=True)
    assert found.stdout.strip() == f"{N} ['slots', 'notes'] [None, b'hello', None]"


def test_a_memory_that_does_not_fit_is_refused_before_anything_is_made(directory: Path) -> None:
    region = Region("slots", 1_000, everyone(N), register_bytes=2**40)
    with pytest.raises(NoRoom, match=rf"needs \d+ bytes in {directory}, where \d+ are free; .*--shm-size"):
        Segment.create(directory / "memory", N, [region])
    assert not list(directory.iterdir())


def test_registers_can_take_room_later(directory: Path) -> None:
    large = Region("large", 4, exclusive_writer(1, N), bytes, register_bytes=2**20)
    with Segment.create(directory / "memory", N, [SLOTS, large], later=["large"]) as segment:
        assert segment.path.stat().st_size > 9 * 2**20
        assert segment.path.stat().st_blocks * 512 < 2 * 2**20
        with Segment.attach(segment.path) as other:
            other.claim("large", 1)
            taken = other.path.stat().st_blocks
            assert 6 * 2**20 < taken * 512 < 7 * 2**20  # four registers, and what the writer exchanges for them
            values = [bytes([number]) * 2**20 for number in range(12)]
            writer, reader = endpoints(other, large)[1], endpoints(segment, large)[0]
            for number, value in enumerate(values):
                assert writer.write(number % 4, value) is ACK
            assert reader.read_region() == values[-4:]
            assert other.path.stat().st_blocks == taken


def test_a_memory_that_can_not_be_allocated_leaves_nothing_behind(directory: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4096, limits[1]))
    try:
        with pytest.raises(NoRoom):
            Segment.create(directory / "memory", N, [Region("slots", 1, everyone(N), register_bytes=10_000)])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not list(directory.iterdir())


def test_a_memory_is_never_made_over_another_file(segment: Segment) -> None:
    with pytest.raises(UsageError, match="already exists"):
        Segment.create(segment.path, N, [SLOTS])


def test_foreign_and_damaged_files_are_refused(segment: Segment, directory: Path) -> None:
    whole = segment.path.read_bytes()
    cases = {
        "has its run ended": None,
        "less than its header": b"x",
        "is not a memory of rayrdma": b"x" * 1_000,
        "did not finish": bytes(8) + whole[8:],
        "layout version 7": whole[:8] + b"\7" + whole[9:],
        "damaged description": whole[:128] + b"\xc1" + whole[129:],
        "truncated": whole[:-64],
    }
    for number, (reason, content) in enumerate(cases.items()):
        path = directory / str(number)
        if content is not None:
            path.write_bytes(content)
        with pytest.raises(BadSegment, match=reason):
            Segment.attach(path)


def test_processes_and_regions_that_do_not_fit_are_refused(segment: Segment, directory: Path) -> None:
    with pytest.raises(UsageError, match="at least one process"):
        Segment.create(directory / "other", 0, [])
    with pytest.raises(UsageError, match="over shm there is room for 16777215"):
        Segment.create(directory / "other", N, [Region("wide", 1 << 24, everyone(N))])
    with pytest.raises(UsageError, match="two regions"):
        Segment.create(directory / "other", N, [SLOTS, SLOTS])
    with pytest.raises(UsageError, match="names process 3; there are processes 0 to 2"):
        Segment.create(directory / "other", N, [Region("r", 1, everyone(N + 1))])
    with pytest.raises(UsageError, match="there is no process 3"):
        Endpoint(segment, SLOTS, N, 0)
    with pytest.raises(BadSegment, match="made for other regions"):
        Endpoint(segment, Region("slots", N, everyone(N), register_bytes=99), 0, 0)


def test_a_closed_segment_says_so_and_its_endpoints_go_on(segment: Segment) -> None:
    writer = endpoints(segment)[0]
    segment.close()
    segment.unlink()
    with pytest.raises(UsageError, match="is closed"):
        segment.address("slots")
    assert writer.write(0, b"still there") is ACK
    assert writer.read(0) == b"still there"


# Operations: what `tests.transports.parity` does not ask of every transport


def test_a_value_that_is_too_large_is_an_error(segment: Segment) -> None:
    writer, fan = endpoints(segment)[0], ShmFan([segment], SLOTS, 0, 0)
    for write in (
        lambda value: writer.write(0, value),
        lambda value: writer.compare_and_swap(0, None, value),
        lambda value: fan.answers(fan.write(0, value)),
    ):
        with pytest.raises(ValueTooLarge, match=r"101 bytes .* holds 100; .*register_bytes"):
            write(bytes(101))
    assert writer.read(0) is None


def test_the_policy_sees_the_permission_that_it_replaces(segment: Segment) -> None:
    asked = []

    def legal(process: int, region: str, old: Permission, new: Permission) -> bool:
        asked.append((process, region, old, new))
        return process == 1

    region = Region("slots", N, SLOTS.permission, bytes, legal, register_bytes=100)
    for end in endpoints(segment, region):
        end.change_permission(exclusive_writer(2, N))
    first, second = exclusive_writer(0, N), exclusive_writer(2, N)
    assert asked == [(0, "slots", first, second), (1, "slots", first, second), (2, "slots", second, second)]
    assert [end.write(0, b"x") for end in endpoints(segment)] == [NAK, NAK, ACK]


def test_a_policy_overtaken_by_another_change_is_asked_again(segment: Segment) -> None:
    rival = endpoints(segment)[2]
    seen: list[Permission] = []

    def legal(process: int, region: str, old: Permission, new: Permission) -> bool:
        if not seen:
            rival.change_permission(exclusive_writer(2, N))
        seen.append(old)
        return True

    region = Region("slots", N, SLOTS.permission, bytes, legal, register_bytes=100)
    Endpoint(segment, region, 1, 0).change_permission(exclusive_writer(1, N))
    assert seen == [exclusive_writer(0, N), exclusive_writer(2, N)]
    assert [end.write(0, b"x") for end in endpoints(segment)] == [NAK, ACK, NAK]


def test_two_threads_of_one_process_do_not_overwrite_the_record_in_force(segment: Segment) -> None:
    """Both read the permission; what the first puts in force is not what the other fills."""
    one, other = (
        new_context([segment.address(SLOTS.name)], segment.regions[SLOTS.name], 1, instance=0) for _ in range(2)
    )
    seen = read_permission(one).word
    assert read_permission(other).word == seen
    assert compiled.change_permission(other, seen, encode_rights(exclusive_writer(1, N), N)) == words.DONE
    assert compiled.change_permission(one, seen, encode_rights(exclusive_writer(0, N), N)) == words.OVERTAKEN
    assert [end.write(0, b"x") for end in endpoints(segment)] == [NAK, ACK, NAK]


@pytest.mark.parametrize("n", [3, 16])
def test_a_register_takes_the_room_of_one_value_however_many_processes_there_are(directory: Path, n: int) -> None:
    region = Region("log", 1_024, exclusive_writer(0, n), bytes, exclusive_write_to_caller, 1_024)
    with Segment.create(directory / "memory", n, [region]) as segment:
        assert segment.path.stat().st_size < 1.1 * region.registers * region.register_bytes


def test_more_processes_than_a_value_has_bytes(directory: Path) -> None:
    n = 3_000
    last = n - 1
    region = Region("one", 1, exclusive_writer(last, n), bytes, exclusive_write_to_caller, 8)
    with Segment.create(directory / "memory", n, [region]) as segment:
        first, final = Endpoint(segment, region, 0, 0), Endpoint(segment, region, last, 0)
        assert [final.write(0, b"a"), final.write(0, b"b"), first.write(0, b"c")] == [ACK, ACK, NAK]
        assert first.read(0) == b"b"
        first.change_permission(exclusive_writer(0, n))
        assert [final.write(0, b"d"), first.write(0, b"e")] == [NAK, ACK]
        segment.reset(1)
        assert Endpoint(segment, region, 0, 1).read(0) is None


# Several memories at once


def test_a_fan_tells_what_each_memory_answered(directory: Path) -> None:
    segments = [Segment.create(directory / str(number), N, [SLOTS]) for number in range(4)]
    fan = ShmFan(segments, SLOTS, 0, 0)
    assert fan.write(0, b"one") == 0
    Endpoint(segments[1], SLOTS, 1, 0).change_permission(exclusive_writer(1, N))
    segments[2].crash(0)
    assert fan.answers(fan.write(0, b"two")) == [ACK, NAK, PENDING, ACK]
    assert [Endpoint(segment, SLOTS, 2, 0).read(0) for segment in segments] == [b"two", b"one", PENDING, b"two"]
    with pytest.raises(UsageError, match="1 to 31 memories"):
        ShmFan(segments * 8, SLOTS, 0, 0)


def test_the_widest_fan(directory: Path) -> None:
    segments = [Segment.create(directory / str(number), N, [SLOTS]) for number in range(words.MAX_BATCH)]
    fan = ShmFan(segments, SLOTS, 0, 0)
    segments[-1].crash(0)
    assert fan.answers(fan.write(0, b"x")) == [ACK] * (words.MAX_BATCH - 1) + [PENDING]


# Crashes and instances


def test_a_crashed_memory_never_answers(segment: Segment) -> None:
    end = endpoints(segment)[0]
    end.write(0, b"before")
    segment.crash(0)
    answers = [
        end.write(0, b"x"), end.write(9, b"x"), end.read(0), end.read_region(), end.compare_and_swap(0, None, b""),
        end.change_permission(exclusive_writer(0, N)), end.change_permission(everyone(N)),
        endpoints(segment)[1].write(0, b"x"), endpoints(segment, instance=1)[0].write(0, b"x"),
    ]  # fmt: skip
    assert answers == [PENDING] * 8 + [NAK]
    segment.reset(1)
    assert end.read(0) is PENDING
    assert endpoints(segment, instance=1)[0].read(0) is None


def test_a_crash_of_an_earlier_instance_does_not_undo_a_later_one(segment: Segment) -> None:
    segment.reset(5)
    segment.crash(5)
    segment.crash(3)
    assert endpoints(segment, instance=5)[0].read(0) is PENDING


def test_instances_count_upwards(segment: Segment) -> None:
    segment.reset(4)
    for instance in (4, 3):
        with pytest.raises(UsageError, match="is at instance 4"):
            segment.reset(instance)


def test_an_opening_that_was_cut_short_is_done_again(segment: Segment) -> None:
    """Between two regions: the first has gone over, the second has not."""
    InstanceSwitch(segment, "slots", 1).run()
    assert endpoints(segment, NOTES)[0].write(0, b"old") is ACK
    segment.reset(1)
    assert endpoints(segment, NOTES, 1)[0].read(0) is None


# Connections


def test_what_no_correct_process_writes_reads_as_never_written(segment: Segment) -> None:
    """A Byzantine process writes text where numbers belong."""
    Endpoint(segment, NOTES, 1, 0).write(0, b"\xa4text")
    Endpoint(segment, NOTES, 1, 0).write(1, b"\xc1")
    connection = ShmConnection(segment, [NOTES], 0, 0)
    assert connection.post(Op(READ, "notes", 0, None)) is None
    assert connection.post(Op(READ_REGION, "notes", 0, None)) == (None, None)
    assert connection.post(Op(COMPARE_AND_SWAP, "notes", 0, (3, 4))) is None
    assert connection.post(Op(COMPARE_AND_SWAP, "notes", 1, (None, 4))) is None
    assert connection.post(Op(READ_REGION, "notes", 0, None)) == (None, 4)


def test_a_connection_goes_from_instance_to_instance(segment: Segment) -> None:
    connection = ShmConnection(segment, [SLOTS, NOTES], 0, 0)
    fan = ShmFan([segment], SLOTS, 0, 0)
    for instance in (1, 2):
        segment.reset(instance)
        assert connection.post(Op(WRITE, "slots", 0, b"x")) is NAK
        assert fan.answers(fan.write(0, b"x")) == [NAK]
        connection.start(instance)
        fan.start(instance)
        assert connection.post(Op(READ_REGION, "slots", 0, None)) == (None,) * N
        assert connection.post(Op(WRITE, "slots", 0, b"x")) is ACK
        assert fan.write(0, b"x") == 0
        connection.post(Op(CHANGE_PERMISSION, "slots", 0, exclusive_writer(0, N)))
