"""What waits for a slot."""

from __future__ import annotations

from typing import Any

import pytest

from rayrdma.framework.core.consensus.entries import Command, CommandPart, LogShape, Open
from rayrdma.framework.core.consensus.requests import RequestQueue
from rayrdma.framework.core.consensus.sessions import AskAgain


def needs_own_slot(request: Any) -> bool:
    return False


def test_who_asks_again_for_what_waits_adds_nothing_and_is_the_one_who_is_told() -> None:
    """Else clients that are slow to be answered would make the log slower and slower."""
    requests = RequestQueue(LogShape(entry_bytes=256), needs_own_slot)
    told: list[Any] = []
    long = Command(1, 1, 1, "put", b"x" * 400)
    for time in range(3):
        for name, request in (("open", Open("me")), ("long", long)):
            requests.add(request, lambda answer, who=(name, time): told.append((who, answer)))  # type: ignore[misc]
    slots = []
    while requests.waiting:
        slots.append(requests.take_batch())
        for tell in requests.proposed:
            tell(len(slots))
    assert slots[0] == (Open("me"),)
    assert [part.index for (part,) in slots[1:] if isinstance(part, CommandPart)] == list(range(len(slots) - 1))
    assert told == [(("open", 2), 1), (("long", 2), len(slots))]


@pytest.mark.parametrize("reject", [RequestQueue.reject_commands, RequestQueue.reject_all])
def test_a_command_that_is_rejected_while_its_blobs_are_distributed_is_not_proposed(reject, monkeypatch) -> None:
    monkeypatch.setattr("rayrdma.framework.core.consensus.requests.is_bundle", lambda data: data == b"large")
    requests = RequestQueue(LogShape(), needs_own_slot)
    told: list[Any] = []
    large, behind, later = (Command(1, n, 1, "put", data) for n, data in enumerate([b"large", b"small", b"large"]))
    requests.add(large, told.append)
    requests.add(behind, told.append)
    reject(requests, AskAgain())
    assert [type(answer) for answer in told] == [AskAgain, AskAgain]
    assert not requests.admit(large, large)
    requests.add(later, told.append)
    assert not requests.admit(large, large)
    assert requests.admit(later, later)
    assert requests.take_batch() == (later,)


def test_whoever_waits_is_told_when_the_term_ends() -> None:
    requests = RequestQueue(LogShape(), needs_own_slot)
    told: list[Any] = []
    requests.add(Open("one"), told.append)
    requests.take_batch()
    requests.add(Open("two"), told.append)
    requests.reject_all(AskAgain())
    requests.reject_all(AskAgain())
    assert [type(answer) for answer in told] == [AskAgain, AskAgain]
    assert not requests.waiting
