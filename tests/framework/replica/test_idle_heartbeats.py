"""Heartbeats are slow while nobody calls an object, and a leader that was lost meanwhile is still found out soon."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from rayrdma.framework.replica import idle_heartbeats
from rayrdma.framework.replica.failure_detector import (
    MULTI_NODE_HEARTBEAT_INTERVAL_S,
    MULTI_NODE_MAX_MISSED_HEARTBEATS,
)
from rayrdma.framework.replica.idle_heartbeats import (
    IDLE_HEARTBEAT_INTERVAL_S,
    WAKE_UP_TIMEOUT_S,
    IdleAwareOmega,
)
from tests.leftovers import wait_for

QUICK, SLOW = 2, 3
"""Counts of a process that is alert, and of one that is calm."""


class Shown:
    def __init__(self) -> None:
        self.counts: list[int] = []

    def show(self, count: int) -> None:
        self.counts.append(count)

    def look(self) -> Mapping[int, int]:
        return {}


def seconds_until_suspected(count: int, sent_there: int | None = None) -> float:
    """For an alert observer, after the last heartbeat of the leader."""
    omega = IdleAwareOmega(
        2, 3, Shown(), MULTI_NODE_HEARTBEAT_INTERVAL_S, timeout_steps=MULTI_NODE_MAX_MISSED_HEARTBEATS
    )
    omega.step({0: count, 1: SLOW})
    steps = 0
    while omega.leader == 0:
        if sent_there is not None:
            omega.expect_fast_heartbeats(sent_there)
        omega.step({0: count, 1: SLOW})
        steps += 1
    return steps * MULTI_NODE_HEARTBEAT_INTERVAL_S


@pytest.mark.parametrize(
    ("count", "sent_there", "seconds"),
    [
        (QUICK, None, MULTI_NODE_MAX_MISSED_HEARTBEATS * MULTI_NODE_HEARTBEAT_INTERVAL_S),
        (SLOW, None, MULTI_NODE_MAX_MISSED_HEARTBEATS * IDLE_HEARTBEAT_INTERVAL_S),
        (SLOW, 0, WAKE_UP_TIMEOUT_S),
        (SLOW, 1, MULTI_NODE_MAX_MISSED_HEARTBEATS * IDLE_HEARTBEAT_INTERVAL_S),
    ],
)
def test_a_calm_leader_has_more_time_unless_a_caller_was_sent_there(
    count: int, sent_there: int | None, seconds: float
) -> None:
    assert seconds_until_suspected(count, sent_there) == pytest.approx(
        seconds, abs=1.5 * MULTI_NODE_HEARTBEAT_INTERVAL_S
    )


def test_a_process_says_that_it_is_calm_before_it_slows_down_and_a_request_wakes_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, seconds in {
        "ACTIVE_PERIOD_S": 0.05,
        "IDLE_ANNOUNCEMENT_S": 0.05,
        "IDLE_HEARTBEAT_INTERVAL_S": 3_600,
    }.items():
        monkeypatch.setattr(idle_heartbeats, name, seconds)
    omega = IdleAwareOmega(0, 1, board := Shown(), 0.001)
    omega.start()
    wait_for(lambda: omega.idle and board.counts[-1] % 2, "it to be calm")
    before = len(board.counts)
    omega.wake()
    wait_for(lambda: any(count % 2 == 0 for count in board.counts[before:]), "a quick heartbeat")
    omega.stop()
    omega.thread.join()
    assert board.counts == sorted(set(board.counts))
