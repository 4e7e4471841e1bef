"""CPython's own tests of locks and dicts, run on the ready-made objects."""

from __future__ import annotations

import contextlib
import unittest
from collections.abc import Callable
from typing import Any

import pytest

import rayrdma

lock_tests = pytest.importorskip("test.lock_tests", reason="this Python has come without its own tests")
mapping_tests = pytest.importorskip("test.mapping_tests", reason="this Python has come without its own tests")

pytest_plugins = ["tests.framework.nearby"]


class TrueSemaphore(rayrdma.Semaphore):
    """`acquire` returns a token, which is a number. Some tests want to see True."""

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> int:
        return bool(super().acquire(blocking, timeout))


def barrier(parties: int, action: Callable[[], None] | None = None, timeout: float | None = None) -> rayrdma.Barrier:
    return rayrdma.Barrier(parties, action=action, timeout=timeout)


class Dicts(mapping_tests.BasicTestMappingProtocol):  # type: ignore[misc]
    type2test = rayrdma.Dict


class Locks(lock_tests.LockTests):  # type: ignore[misc]
    locktype = rayrdma.Lock


class Semaphores(lock_tests.SemaphoreTests):  # type: ignore[misc]
    semtype = TrueSemaphore


class Barriers(lock_tests.BarrierTests):  # type: ignore[misc]
    barriertype = staticmethod(barrier)


OTHERWISE = {
    "Locks.test_at_fork_reinit": "a forked process holds nothing, and need not be told so",
    "Semaphores.test_release_unacquired": "only who holds a permit can give it back",
    "Semaphores.test_repr": "it gives back more than it has acquired",
}
"""What differs between processes, and why."""
CASES = [
    pytest.param(
        kind,
        name,
        id=(id := f"{kind.__name__}.{name}"),
        marks=[pytest.mark.xfail(reason=OTHERWISE[id], strict=True)] if id in OTHERWISE else [],
    )
    for kind in (Dicts, Locks, Semaphores, Barriers)
    for name in unittest.defaultTestLoader.getTestCaseNames(kind)
]
del Dicts, Locks, Semaphores, Barriers  # else pytest finds them by itself


@pytest.mark.sampled
@pytest.mark.parametrize(("kind", "name"), CASES)
def test_as_in_python(near: None, monkeypatch: pytest.MonkeyPatch, kind: Any, name: str) -> None:
    # These wait for threads that renew leases.
    monkeypatch.setattr(kind, "tearDown", lambda _: None)
    monkeypatch.setattr(lock_tests.threading_helper, "wait_threads_exit", lambda *_: contextlib.nullcontext())
    result = unittest.TestResult()
    kind(name).run(result)
    assert not result.errors + result.failures, (result.errors + result.failures)[0][1]
