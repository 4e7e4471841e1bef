"""Sessions: what comes, and what happens."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rayrdma.framework.core.consensus.command_parts import split_command
from rayrdma.framework.core.consensus.entries import Batch, Command, MemorySet, Open, Request
from rayrdma.framework.core.consensus.interface import Moment
from rayrdma.framework.core.consensus.sessions import AskAgain, Forgotten, Opened, Sessions, UnknownSession
from rayrdma.framework.core.serde.calls import pack, unpack
from rayrdma.model.errors import UsageError
from tests.framework.core.pool_members import LedActor


class Adding:
    """A state machine that adds up, and keeps when it was asked."""

    def __init__(self) -> None:
        self.calls: list[bytes] = []

    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        self.calls.append(arguments)
        return b"%d" % len(self.calls)

    def digest(self) -> int:
        return len(self.calls)

    def snapshot(self) -> bytes:
        return b"/".join(self.calls)

    def pieces(self) -> list[bytes]:
        return [self.snapshot()]

    def restore(self, data: bytes) -> None:
        self.calls = data.split(b"/") if data else []


class Echo(Adding):
    def call(self, method: str, arguments: bytes, moment: Moment) -> bytes:
        return arguments


class Slots:
    """Sessions, slot after slot."""

    def __init__(self, most: int = 9) -> None:
        self.machine = Adding()
        self.sessions = Sessions(self.machine, most, MemorySet(0, (0,)), cache_bytes=100, eviction_slots=4)
        self.slot = 0

    def __call__(self, *requests: Request) -> list[Any]:
        self.slot += 1
        return self.sessions.apply(self.slot, Batch(0, 0, requests))

    def tried(self, request: Request) -> tuple[Request, ...]:
        """What a leader would propose for it as the next slot."""
        return self.sessions.prepare(self.slot + 1, Batch(0, 0, (request,), 0), 1 << 20)[0].requests

    def open(self, nonce: str = "mine") -> int:
        (opened,) = self(Open(nonce))
        assert isinstance(opened, Opened)
        return opened.session


def add(session: int, number: int, done_below: int = 1, value: bytes = b"x") -> Command:
    return Command(session, number, done_below, "add", value)


def test_opening_twice_with_one_nonce_opens_one_session() -> None:
    slots = Slots()
    assert slots.open() == slots.open() != slots.open("other")


def test_a_command_that_comes_again_gets_the_stored_answer() -> None:
    slots = Slots()
    session = slots.open()
    assert slots(add(session, 1), add(session, 1)) == [b"1", b"1"]
    assert slots(add(session, 2), add(session, 1)) == [b"2", b"1"]
    assert len(slots.machine.calls) == 2


class Stock(defaultdict[str, int]):
    def count(self, item: str) -> int:
        return self[item]


def test_a_read_that_writes_now_and_then_is_refused_in_the_end() -> None:
    sessions = LedActor(lambda: Stock(int, apple=3)).sessions
    assert [unpack(sessions.read("count", pack(("apple",)))) for _ in range(3)] == [3, 3, 3]
    for _ in range(2):
        with pytest.raises(
            UsageError, match=r"^Stock.count is read-only but changes Stock\['pear'\]; remove @rayrdma.read from it, or"
        ):
            unpack(sessions.read("count", pack(("pear",))))
    assert sessions.machine.value == {"apple": 3}


def test_a_command_before_its_predecessor_does_nothing() -> None:
    slots = Slots()
    session = slots.open()
    (answer,) = slots(add(session, 2))
    assert isinstance(answer, AskAgain)
    assert slots(add(session, 1), add(session, 2)) == [b"1", b"2"]


def test_answers_that_the_client_has_are_forgotten() -> None:
    slots = Slots()
    session = slots.open()
    slots(add(session, 1), add(session, 2), add(session, 3, done_below=3))
    assert slots(add(session, 1), add(session, 2), add(session, 3)) == [Forgotten(), Forgotten(), b"3"]


def test_the_session_that_did_nothing_for_most_slots_expires_and_is_unknown_from_then_on() -> None:
    slots = Slots(most=2)
    idle, busy = slots.open("idle"), slots.open("busy")
    slots(add(busy, 1))
    new = slots.open("new")
    assert slots(add(idle, 1), add(busy, 2), add(new, 1)) == [UnknownSession(), b"2", b"3"]
    assert slots.open("idle") != idle


def test_answers_are_forgotten_that_leave_no_room_for_the_state() -> None:
    """Else a client that went away with a long answer could stop the log for good."""
    slots = Slots()
    slots.sessions.machine = Echo()
    idle, busy, quiet = slots.open("idle"), slots.open("busy"), slots.open("quiet")
    slots(add(idle, 1, value=bytes(60)))
    slots(add(busy, 1, value=bytes(60)))
    while slots.slot < 19:
        slots()
    assert slots(add(idle, 1), add(busy, 1), add(quiet, 1)) == [Forgotten(), bytes(60), b"x"]
    assert slots(add(idle, 2)) == [b"x"]


def test_a_new_answer_is_kept_for_its_client_however_long_it_is() -> None:
    """A call through Ray is answered by who looks it up in the log some slots later."""
    slots = Slots()
    slots.sessions.machine = Echo()
    session = slots.open()
    slots()
    slots(add(session, 1, value=bytes(1000)))
    assert slots(add(session, 1)) == [bytes(1000)]  # in the slot where room is made


def test_long_answers_leave_room_for_the_state_in_a_snapshot() -> None:
    """Else one that is longer than a snapshot would stop the log for everybody."""
    slots, other = Slots(), Slots()
    slots.sessions.machine = Echo()
    long, short = slots.open("long"), slots.open("short")
    slots(add(long, 1, value=bytes(1000)), add(short, 1))
    snapshot = slots.sessions.snapshot()
    assert len(snapshot) < 1000
    other.sessions.restore(snapshot)
    assert other(add(long, 1), add(short, 1)) == [Forgotten(), b"x"]
    assert slots(add(long, 1)) == [bytes(1000)]


def test_a_snapshot_holds_the_sessions_too() -> None:
    slots, other = Slots(), Slots()
    session = slots.open()
    slots(add(session, 1))
    other.sessions.restore(slots.sessions.snapshot())
    assert other.sessions.digest() == slots.sessions.digest()
    assert other(add(session, 1), add(session, 2)) == [b"1", b"2"]


@given(st.binary(min_size=1), st.integers(1, 9), st.data())
def test_a_command_in_parts_is_carried_out_once_whoever_sends_them_again(
    value: bytes, size: int, data: st.DataObject
) -> None:
    """Leaders change in the midst of it: each begins anew, and the last one comes to the end."""
    slots = Slots()
    session = slots.open()
    parts = list(split_command(add(session, 1, value=value), size))
    for _ in range(data.draw(st.integers(0, 3))):
        some = parts[: data.draw(st.integers(0, len(parts) - 1))]
        assert all(isinstance(answer, AskAgain) for answer in slots(*some))
    assert slots(*parts)[-1] == b"1"
    assert slots.machine.calls == [value]
