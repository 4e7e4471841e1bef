"""A crash of the solver leaves the known bounds, and its process never outlives the need for it."""

from __future__ import annotations

import ctypes
import os
import select
import signal
import subprocess
import sys
import time
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import networkx as nx
import pytest

from rayrdma.clusters import isolation, solver
from rayrdma.clusters.exact import largest_blocking_set
from rayrdma.clusters.isolation import WorkerCrashed, call_isolated
from rayrdma.clusters.tolerance import CERTIFIED, EXACT, analyse, hbo_tolerance, partition_bound
from rayrdma.clusters.topology import Topology, make_topology
from rayrdma.system.process.sweeper import PIDFD_OPEN

pytestmark = pytest.mark.live

TIMEOUT_S = 60
SEGFAULT = partial(signal.raise_signal, signal.SIGSEGV)


def pidfd_open(pid: int) -> int:
    """Portable builds of Python lack `os.pidfd_open`."""
    descriptor = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)
    assert descriptor >= 0
    return descriptor


def ends(pidfd: int) -> bool:
    """Wait for a process to end, and return whether it did."""
    try:
        return bool(select.select([pidfd], [], [], TIMEOUT_S)[0])
    finally:
        os.close(pidfd)


def test_a_worker_is_shared_until_it_crashes_or_idles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(isolation, "IDLE_TIMEOUT_S", TIMEOUT_S)
    first = call_isolated(os.getpid)
    with pytest.raises(ValueError, match="invalid literal"):
        call_isolated(partial(int, "x"))
    assert call_isolated(os.getpid) == first != os.getpid()
    with pytest.raises(WorkerCrashed, match="its process ended: Segmentation fault"):
        call_isolated(SEGFAULT)
    second = pidfd_open(call_isolated(os.getpid))
    monkeypatch.setattr(isolation, "IDLE_TIMEOUT_S", 0)
    call_isolated(os.getpid)
    assert ends(second)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "bound", [hbo_tolerance, partition_bound, lambda graph: analyse(graph).hbo_tolerance], ids=["hbo", "cut", "all"]
)
def test_a_crash_leaves_the_known_bounds(bound: Callable[[Topology], Any], monkeypatch: pytest.MonkeyPatch) -> None:
    graph = make_topology("random-regular", processes=24, degree=3)
    known = analyse(graph, seconds=0)
    monkeypatch.setattr(solver, "call_isolated", lambda _, *limits: call_isolated(SEGFAULT, *limits))
    with pytest.warns(UserWarning, match=r"solver failed \(its process ended: Segmentation fault\), so the bounds"):
        found = bound(graph)
    assert found.kind == CERTIFIED
    assert found in (known.hbo_tolerance, known.partition_bound)


def test_a_crash_is_followed_by_an_attempt_without_symmetry(monkeypatch: pytest.MonkeyPatch) -> None:
    def crash_in_detection(attempt: partial[Any], *limits: Any) -> Any:
        return call_isolated(SEGFAULT if attempt.args[-1] else attempt)

    monkeypatch.setattr(solver, "call_isolated", crash_in_detection)
    found = hbo_tolerance(make_topology("random-regular", processes=16, degree=3))
    assert found.kind == EXACT


def test_a_solver_that_overruns_its_time_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(solver, "OVERRUN_TIMEOUT_S", 0.05)
    monkeypatch.setattr(solver, "call_isolated", lambda _, *limits: call_isolated(signal.pause, *limits))
    blocking, at_most = largest_blocking_set(make_topology("ring", processes=10), 0.05)
    assert (len(blocking), at_most) == (0, 5)


@pytest.mark.slow
def test_the_hoffman_singleton_graph() -> None:
    """HiGHS itself crashes on this program, in scipy 1.17."""
    graph = Topology.from_networkx(nx.hoffman_singleton_graph(), "Hoffman-Singleton")
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # an old scipy cannot turn detection off
        blocking, most = largest_blocking_set(graph, TIMEOUT_S, nodes=1)
    assert len(blocking) <= 4 <= most


SCRIPT = """
import sys
import time
from rayrdma.clusters import isolation
from rayrdma.clusters.tolerance import analyse
from rayrdma.clusters.topology import make_topology

call = isolation._Worker.call

def announce(worker, *arguments):
    sys.stdout.write(f"{worker.process.pid}\\n")
    return call(worker, *arguments)

isolation._Worker.call = announce
try:
    analyse(make_topology("random-regular", processes=200, degree=5), seconds=600)
except KeyboardInterrupt:
    sys.stdin.read()  # the process continues, as a notebook does
"""
"""Has no ``__main__`` guard, and prints the process id of each of its three solvers."""


@pytest.mark.slow
@pytest.mark.parametrize("sent", [signal.SIGINT, signal.SIGKILL], ids=lambda sent: sent.name)
def test_no_solver_is_left_behind(sent: signal.Signals, tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    command, pipe = [sys.executable, "-u", tmp_path / "script.py"], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as script:
        assert script.stdout is not None
        solvers = [pidfd_open(int(script.stdout.readline())) for _ in range(3)]
        script.send_signal(sent)
        assert all([ends(each) for each in solvers])  # noqa: C419  (each call also closes its descriptor)
        assert script.communicate()[1] == ""


class SlowToLoad:
    def __reduce__(self):
        return time.sleep, (3,)


def call_another_worker():
    return call_isolated(partial(str, SlowToLoad()))


@pytest.mark.slow
def test_the_start_of_a_nested_worker_does_not_count_towards_the_timeout() -> None:
    assert call_isolated(call_another_worker, timeout=2) == "None"


def test_a_kept_worker_outlasts_its_idle_timeout_unless_it_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(isolation, "IDLE_TIMEOUT_S", TIMEOUT_S)
    isolation.end_idle_workers()
    worker = call_isolated(os.getpid)
    with isolation.keeping_idle_worker(0, max_bytes=2**40):
        assert not isolation._idle._timers
    assert call_isolated(os.getpid) == worker
    with isolation.keeping_idle_worker(0, max_bytes=1):
        assert isolation._idle._timers
    isolation.end_idle_workers()
