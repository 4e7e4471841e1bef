"""Heartbeats are slow while nobody calls an actor."""

from __future__ import annotations

import pytest

from rayrdma.framework.replica import idle_heartbeats
from rayrdma.framework.replica.idle_heartbeats import HeartbeatThread
from tests.leftovers import wait_for


def test_a_process_says_that_it_is_calm_before_it_slows_down_and_a_request_wakes_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(idle_heartbeats, "IDLE_ANNOUNCEMENT_S", 0.05)
    monkeypatch.setattr(idle_heartbeats, "IDLE_HEARTBEAT_INTERVAL_S", 3_600)
    counts: list[int] = []

    def step() -> None:
        counts.append(heartbeats.next_count(lambda: False))

    heartbeats = HeartbeatThread("omega", 0, 0.001, 0.05, own_mutex=lambda: None, step=step, on_holder_death=bool)
    heartbeats.thread.start()
    wait_for(lambda: heartbeats.idle and counts[-1] % 2, "it to be calm")
    before = len(counts)
    heartbeats.wake()
    wait_for(lambda: any(count % 2 == 0 for count in counts[before:]), "a quick heartbeat")
    heartbeats.stop()
    heartbeats.thread.join()
    assert counts == sorted(set(counts))
