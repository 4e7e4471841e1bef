"""Bytes of no sense, at every place that takes bytes from a peer: refused or ignored, never an exception."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import zmq
from hypothesis import example, given
from hypothesis import strategies as st

from rayrdma.actors.host.channel import Bundle, HostChannel, Parcel
from rayrdma.actors.host.detector import HostBoard
from rayrdma.model.operations import COMPARE_AND_SWAP, READ, READ_RANGE, READ_REGION, WRITE
from rayrdma.model.permissions import everyone, exclusive_write_to_caller, exclusive_writer
from rayrdma.model.regions import ENCODE, Region
from rayrdma.transports.links import Inbox, Outbox
from rayrdma.transports.service import MemoryService, as_bytes
from rayrdma.transports.shm import Segment, ShmConnection
from rayrdma.transports.wire_format import REFUSED, VALUE, decode_reply

N = 3
REGIONS = [
    Region("slots", N, exclusive_writer(0, N), of=str, legal_change=exclusive_write_to_caller, register_bytes=64),
    Region("free", 2, everyone(N), of=str, register_bytes=8),
]
DEEP = b"\x91" * 2000
"""Arrays in arrays in arrays: whoever decodes them runs out of stack."""
BAD_TEXT = b"\xa2\xff\xfe"
"""Text that is not UTF-8."""

anything = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=3),
    max_leaves=8,
)
frames = st.binary(max_size=60) | st.lists(anything, max_size=8).map(ENCODE)
names = st.sampled_from(["slots", "free", "", "elsewhere"])
requests = st.tuples(
    st.integers(0, 9), st.integers(-1, 2), st.integers(-1, 6), names, st.integers(-2, 4), anything
).map(ENCODE)
processes = st.integers(0, N - 1)


def serve() -> list[MemoryService]:
    """A new memory, for each process."""
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        segment = Segment.create(f"{folder}/memory", N, REGIONS, 1)
    return [MemoryService(ShmConnection(segment, as_bytes(REGIONS), process, 0), REGIONS) for process in range(N)]


def ask(services: Sequence[MemoryService], process: int, *request: Any) -> Any:
    return decode_reply(services[process].apply(process, ENCODE((1, 1, *request))) or b"")


@given(st.lists(st.tuples(processes, frames | requests), min_size=1, max_size=2))
@example([(0, DEEP)])
@example([(0, b"\x96\x01\x01\x00" + BAD_TEXT + b"\x00\xc0")])
@example([(0, b"\x96\x01\x01\x01\xa4free\x00" + DEEP)])
@example([(0, ENCODE((1, 2**63, READ_REGION, "free", 0, None)))])
@example([(0, ENCODE((1, 1, READ_RANGE, "free", 0, 1_000_000)))])
@example([(0, ENCODE((1, 1, READ, "free", 2**63, None)))])
def test_a_memory_refuses_or_answers_whatever_it_is_sent(sent: list[tuple[int, bytes]]) -> None:
    services = serve()
    for process, frame in sent:
        reply = services[process].apply(process, frame)
        assert reply is not None
        decode_reply(reply)
    # It goes on serving, and nobody has got into a register what does not fit there.
    ask(services, 2, WRITE, "free", 0, ENCODE("whole"))
    assert ask(services, 2, READ_REGION, "free", 0, None).value[0] == ENCODE("whole")
    for region in REGIONS:
        held = ask(services, 1, READ_REGION, region.name, 0, None)
        assert held.answer in (VALUE, REFUSED)
        for value in held.value or ():
            assert value is None or (isinstance(value, bytes) and len(value) <= region.register_bytes)


@pytest.mark.parametrize("argument", [[None, b"123456789"], [None, "text"], [b"x"], [b"x", b"y", b"z"], None, 7])
def test_a_swap_of_no_sense_is_refused(argument: Any) -> None:
    services = serve()
    assert ask(services, 0, COMPARE_AND_SWAP, "free", 0, argument).answer == REFUSED
    assert ask(services, 0, READ_REGION, "free", 0, None).value == [None, None]


@pytest.fixture(scope="module")
def wire() -> Iterator[tuple[Inbox, Outbox, Any]]:
    """An inbox, somebody who sends it messages, and somebody who sends it anything."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        endpoint = f"ipc://{Path(folder) / 'inbox'}"
        inbox, outbox = Inbox(endpoint), Outbox(1, {0: endpoint})
        stranger = zmq.Context.instance().socket(zmq.PUSH)
        stranger.set(zmq.LINGER, 0)
        stranger.connect(endpoint)
        yield inbox, outbox, stranger
        stranger.close()
        outbox.close()
        inbox.close()


framed = st.tuples(st.integers(-1, 3), anything).map(ENCODE)
garbage = st.lists(frames | framed, min_size=1, max_size=2)
WORST = [DEEP, b"", b"\x92\x01" + DEEP, b"\x92\x01" + BAD_TEXT, BAD_TEXT]
INSTANCE = 123_456_789


def receive(inbox: Inbox, take: Any) -> Any:
    for _ in range(1000):
        if found := take():
            return found
        inbox.wait(0.01)
    raise AssertionError("nothing came")


@given(sent=garbage)
@example(sent=WORST)
def test_a_host_ignores_what_is_no_message(wire: tuple[Inbox, Outbox, Any], sent: list[bytes]) -> None:
    inbox, outbox, stranger = wire
    channel = HostChannel(inbox, outbox)
    channel.start(INSTANCE, ())
    parcels = [Parcel(1, [0], 5, b"here")]
    for frame in (*sent, ENCODE((1, Bundle(INSTANCE, 0, parcels)))):
        stranger.send(frame)
    assert receive(inbox, channel.receive) == (1, parcels)


@given(sent=garbage)
@example(sent=WORST)
def test_heartbeats_ignore_what_is_none(wire: tuple[Inbox, Outbox, Any], sent: list[bytes]) -> None:
    inbox, outbox, stranger = wire
    board = HostBoard([[0], range(1, 501)], 0, bytearray(1), inbox, outbox)
    for frame in (*sent, ENCODE((1, (7, bytes(500))))):
        stranger.send(frame)
    assert receive(inbox, board.look) == {1: 7}
