"""Callers hear within seconds that Ray's head is lost."""

from __future__ import annotations

import resource
import socket

import pytest

from rayrdma.system.ray_support import head as module
from rayrdma.system.ray_support.head import Head, HeadLost


@pytest.mark.parametrize(("redis", "known"), [(False, True), (True, True), (True, False)])
def test_only_a_head_that_can_not_come_back_is_lost(monkeypatch: pytest.MonkeyPatch, redis: bool, known: bool) -> None:
    monkeypatch.setattr(module, "HEAD_REFUSED_TIMEOUT_S", 1e-9)
    monkeypatch.setattr(module, "PROBE_FAILURE_TTL_S", 3_600)
    monkeypatch.setattr(module, "_is_fault_tolerant", lambda: redis)
    with socket.create_server(("127.0.0.1", 0)) as listens:
        its = Head(f"127.0.0.1:{listens.getsockname()[1]}")
        assert not known or its.check()
    assert not its.check(), "one miss says nothing"
    if redis:
        assert not its.check()
    else:
        with pytest.raises(HeadLost, match=r"^Ray's head at 127.0.0.1:\d+ has not answered .* restart Ray"):
            its.check()


def test_a_process_without_file_descriptors_does_not_blame_the_head(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "HEAD_SILENT_TIMEOUT_S", 1e-9)
    monkeypatch.setattr(module, "_is_fault_tolerant", lambda: False)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        head = Head(f"127.0.0.1:{listener.getsockname()[1]}")
        assert head.check()
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            checks = [head.check() for _ in range(3)]
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert checks == [True] * 3
