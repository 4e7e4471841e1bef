"""When a leader's thread leaves the core that it shares with its caller."""

import os
from itertools import count
from unittest.mock import Mock

import pytest

from rayrdma.framework.common import core_sharing
from rayrdma.framework.common.core_sharing import ROUNDS_PER_CHECK, CoreSharing

STAT = b"7 (a) b) R" + b" 0" * 35 + b" 1 0 0"


def affinities_set(monkeypatch, sleeps=0, yields=ROUNDS_PER_CHECK, load=b"0 0 0 2/90 7", allowed=3, host=3, error=None):
    """Return the affinities that a thread on core 1 sets in one check."""
    checks, set_affinity = count(1), Mock(side_effect=error)
    monkeypatch.setattr(core_sharing, "context_switches", lambda: (sleeps * (check := next(checks)), yields * check))
    monkeypatch.setattr(core_sharing, "_read", {"/proc/loadavg": load, "/proc/thread-self/stat": STAT}.get)
    fake = Mock(sched_getaffinity=lambda _: {*range(allowed)}, cpu_count=lambda: host, sched_setaffinity=set_affinity)
    monkeypatch.setattr(core_sharing, "os", fake)
    sharing = CoreSharing()
    for _ in range(ROUNDS_PER_CHECK):
        sharing.on_served()
    return [call.args[1] for call in set_affinity.call_args_list]


def test_a_thread_leaves_a_shared_core_and_keeps_its_affinity(monkeypatch):
    assert affinities_set(monkeypatch) == [{0, 2}, {0, 1, 2}]


@pytest.mark.parametrize(
    "case",
    [{"yields": 1}, {"sleeps": 1}, {"load": b"0 0 0 3/90 7"}, {"load": b""}, {"allowed": 2}, {"allowed": 1, "host": 1}],
    ids=["own core", "sleeps", "busy host", "no load", "pinned", "one core"],
)
def test_a_thread_stays(monkeypatch, case):
    assert affinities_set(monkeypatch, **case) == []


def test_a_refusal_is_harmless(monkeypatch):
    assert affinities_set(monkeypatch, error=PermissionError) == [{0, 2}]


def test_the_current_core_is_read_from_the_kernel():
    cores = os.sched_getaffinity(0)
    try:
        os.sched_setaffinity(0, {max(cores)})
        assert core_sharing._current_core() == max(cores)
    finally:
        os.sched_setaffinity(0, cores)
