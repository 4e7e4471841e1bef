"""Finds the call that crashes or hangs a replica's process, so that it is not run again.

1. Before a process runs a user's code, it sets its *marker* (see ``node/markers.py``). It clears the marker afterwards.
2. In a pool, the `PoolWatchdog` of another process kills the process if one marker stays set for too long.
3. The marker of a dead process becomes a *strike*. A kill by the watchdog, or by `blocked_leader`, counts as two
   strikes. Any other death counts as one, because something unrelated may have killed the process, and as less during a
   committed call. A single strike is withdrawn if the same call later completes.
4. A call with two strikes is *fatal*. The next leader refuses it until the strikes expire. A death in a task that a
   timer or an answer has resumed counts against that task instead, and the next leader cancels it.
5. In a pool, the member with two strikes is a *suspect*, and the next leader has it moved out to its own processes
   (rule P4 in ``pool_machine.py``). If it has failed only in a first execution or a read, its committed calls are still
   executed, so their callers get the results.

Threads and locks: a marker is written by the thread that holds the replica's lock. Each `PoolWatchdog` and
`StrikeForwarder` is a background job.
"""

from __future__ import annotations

import contextlib
import gc
import mmap
import os
import signal
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from zlib import crc32

from rayrdma.framework.common.cpu_wait import CpuWaitClock
from rayrdma.framework.common.scheduler import NEVER, Job
from rayrdma.framework.core.coroutines.blame import Verdict
from rayrdma.framework.core.pools.markers import ExecutionMarkers
from rayrdma.framework.node.markers import (
    CALL_LAYOUT,
    CLEANUP,
    MARKER_LAYOUT,
    NESTED_CALL_LAYOUT,
    OUTER_CALL_LAYOUT,
    STARTED_CALL_LAYOUT,
    TASK,
    TASK_LAYOUT,
    CallKey,
    CallMarker,
    Strike,
    add_strike,
    marker_path,
    marker_text,
    read_markers,
    read_strikes,
    reap_if_dead,
    record_strike,
    task_key,
)
from rayrdma.model.regions import ENCODE
from rayrdma.system.process.omega import is_process_running
from rayrdma.system.steady_clock import monotonic

SINGLE_NODE_CHECK_INTERVAL_S = 0.1
"""The interval between two checks by the watchdog of a single-node pool."""
MULTI_NODE_CHECK_INTERVAL_S = 0.02
"""The check interval for a multi-node pool. It is short, so that a strike reaches other nodes before they take over."""
IDLE_CHECK_INTERVAL_S = 0.25
"""The check interval while the pool is idle."""
POOL_IDLE_AFTER_S = 10.0
"""The watchdog considers the pool idle when no other process on this node has set a marker for this long."""
STRIKE_RECHECK_INTERVAL_S = 1.0
"""How often a leader that refuses a call checks whether the call's strikes have expired."""
FORWARD_RETRY_DELAY_S = 1.0
"""The pause before a stand-alone actor's strikes are forwarded again after an error."""
REMOTE_STRIKE_SUFFIX = ".far"
"""The file-name suffix of a strike that was received from another node. Such strikes are not forwarded again."""
COMMITTED_CALL_WEIGHT = 0.3
"""What a death counts during a committed call, which has completed on the leader and which all followers replay.

Three replicas can be killed twice before the member is blamed, and the call's result is lost.
"""
_pack_marker = STARTED_CALL_LAYOUT.pack_into


class SharedMarkers(ExecutionMarkers):
    """The writer of this process's marker, and the reader of the strikes that other processes have left."""

    def __init__(self, directory: Path, is_hosted: bool = True) -> None:
        super().__init__()
        self._directory, self._marker_count, self._nested_count = directory, 0, 0
        self._unsafe: set[str] = set()  # the suspects that have failed outside a first execution or a read
        # The strike files of each call that has too few strikes to be fatal, by the call and whether it was committed.
        self._calls_with_one_strike: dict[tuple[CallKey, bool], list[Path]] = {}
        self._retried: set[tuple[CallKey, bool]] = set()  # those of them that have run since the marker was set
        self._fatal_calls: dict[tuple[str, str, int], Strike] = {}  # by actor id, method and checksum
        self._suspected_for_calls: set[str] = set()  # the members that are suspects only because of fatal calls
        self._pardoned: set[tuple[str, str, int]] = set()  # the fatal calls that make no suspect
        self._recheck_at = 0.0
        self._watches_gc = False
        with open(marker_path(directory, os.getpid()), "a+b") as file:
            # Allocate now, because touching a sparse page on a full /dev/shm raises SIGBUS.
            os.posix_fallocate(file.fileno(), 0, MARKER_LAYOUT.size)
            self._marker = mmap.mmap(file.fileno(), MARKER_LAYOUT.size)
        self._marker[MARKER_LAYOUT.size - 1] = is_hosted
        # Leave a stand-alone leader's marker to the next term. Its strike could expire while a large state is loaded.
        self._refresh(lambda marker: not marker.is_stand_alone_attempt)

    def _watch_gc(self) -> None:
        self._watches_gc = True
        gc.callbacks[:] = [
            *(each for each in gc.callbacks if getattr(each, "__func__", None) is not SharedMarkers._on_gc),
            self._on_gc,
        ]

    def _on_gc(self, phase: str, info: dict[str, int]) -> None:
        """Record in the marker whether the garbage collector is running. This is a `gc.callbacks` entry."""
        self._marker[1] = phase == "start"

    def start_call(
        self, actor_id: str, method: str, seconds: float, arguments: bytes = b"", is_committed: bool = False
    ) -> None:
        self._marker_count = number = self._marker_count + 1
        checksum, name, is_retry = crc32(arguments), method.encode(), False
        if seconds and not self._watches_gc:
            self._watch_gc()
        if self._calls_with_one_strike:
            call = (actor_id, marker_text(name), seconds, checksum), is_committed
            self._retried.clear()
            is_retry = self._is_retry(call) and not is_committed
        _pack_marker(self._marker, 0, number, seconds, checksum, actor_id.encode(), name, is_committed, is_retry)
        self._marker[0] = True  # set the flag last, so that no other process trusts a half-written marker

    def set_nested_call(self, actor_id: str = "", method: str = "") -> None:
        self._nested_count += 1
        NESTED_CALL_LAYOUT.pack_into(
            self._marker,
            OUTER_CALL_LAYOUT.size,
            self._nested_count if actor_id else 0,
            actor_id.encode(),
            method.encode(),
        )

    def set_task(self, task: int, is_cleanup: bool, call_id: str) -> None:
        is_retry = bool(self._calls_with_one_strike) and self._is_retry((task_key(task, is_cleanup), False))
        TASK_LAYOUT.pack_into(
            self._marker, CALL_LAYOUT.size, task, is_cleanup, is_retry, call_id.encode(errors="replace")
        )

    def _is_retry(self, call: tuple[CallKey, bool]) -> bool:
        """Return whether a call that starts now has one strike, and if so, remember to withdraw that."""
        if call in self._calls_with_one_strike:
            self._retried.add(call)
        return call in self._retried

    def end_call(self, has_completed: bool = True) -> None:
        self._marker[0] = False
        if self._retried:
            for call in sorted(self._retried) if has_completed else ():
                for path in self._calls_with_one_strike.pop(call, ()):
                    path.unlink(missing_ok=True)
            self._retried.clear()

    def refresh_suspects(self) -> None:
        self._refresh(lambda marker: True)

    def _refresh(self, may_reap: Callable[[CallMarker], bool]) -> None:
        """Turn the selected markers of dead processes into strikes, and judge all strikes again."""
        self._recheck_at = monotonic() + STRIKE_RECHECK_INTERVAL_S
        strikes = defaultdict[tuple[CallKey, bool], dict[Path, Strike]](dict)
        with contextlib.suppress(FileNotFoundError):  # the directory is gone if the actor was stopped
            for pid, marker in read_markers(self._directory):
                if may_reap(marker):
                    with contextlib.suppress(OSError):  # a full /dev/shm must not prevent a failover
                        reap_if_dead(self._directory, pid, marker)
            for path, strike in read_strikes(self._directory):
                strikes[strike.call, strike.is_committed][path] = strike
        for actor_id in self._suspected_for_calls:
            self.suspects.pop(actor_id, None)
        self._calls_with_one_strike, self._fatal_calls, self._suspected_for_calls = {}, {}, set()
        self.verdicts = {}
        for key, files in strikes.items():
            if (decisive := _decisive_strike([*files.values()])) is None:
                self._calls_with_one_strike[key] = [*files]
            else:
                self._convict(decisive)
        self._pardoned &= self._fatal_calls.keys()
        self.has_strikes = bool(self._fatal_calls)

    def _convict(self, strike: Strike) -> None:
        """Record that a strike has made its task guilty, its call fatal, or its member a suspect."""
        called, method, _, checksum = strike.call
        if method in (TASK, CLEANUP):
            if method == CLEANUP or checksum not in self.verdicts:  # a task whose cleanup is at fault must be closed
                self.verdicts[checksum] = Verdict(checksum, strike.reason, method == CLEANUP, strike.cancelled_id)
        elif checksum and not strike.is_committed:  # loading and pickling have no arguments, and so no checksum
            self._fatal_calls[called, method, checksum] = strike
            is_new = strike.origin and strike.origin not in self.suspects
            if is_new and (called, method, checksum) not in self._pardoned:
                self.suspects[strike.origin] = strike.why
                self._suspected_for_calls.add(strike.origin)
        elif strike.origin:
            self.suspects.setdefault(strike.origin, strike.why)
            self._suspected_for_calls.discard(strike.origin)
            if method:
                self._unsafe.add(strike.origin)

    def fatal_call(self, method: str, arguments: bytes) -> str:
        if monotonic() > self._recheck_at:
            self.refresh_suspects()
        method, _, actor_id = method.partition("@")
        strike = self._fatal_calls.get((actor_id, marker_text(method.encode()), crc32(arguments)))
        return "" if strike is None else strike.reason

    def pardon(self, actor_id: str) -> None:
        if actor_id in self._suspected_for_calls:
            self._suspected_for_calls.remove(actor_id)
            self._pardoned |= {call for call, strike in self._fatal_calls.items() if strike.origin == actor_id}
            super().pardon(actor_id)

    def may_execute(self, actor_id: str) -> bool:
        return actor_id not in self._unsafe

    def mark_suspect(self, actor_id: str, why: str) -> None:
        super().mark_suspect(actor_id, why)
        self._suspected_for_calls.discard(actor_id)
        add_strike(self._directory, f"strike-{actor_id}", ENCODE(Strike(actor_id, (actor_id, "", 0.0, 0), 2, why)))


def _decisive_strike(strikes: list[Strike]) -> Strike | None:
    """Return the strike with which those of one call add up to two, or None if they do not."""
    total = 0.0
    for strike in strikes:
        if strike.origin:
            total += COMMITTED_CALL_WEIGHT if strike.is_committed and strike.count == 1 else strike.count
        else:
            # A withdrawal does not reach the other nodes, so two single strikes may have a completed call between them.
            total = strike.count
        if total >= 2:
            return strike
    return None


class StrikeForwarder:
    """Sends the strikes of this node to an actor's other nodes. It does nothing until it is called.

    Args:
        send: called with the file name and content of each new strike.
        actor_id: the id under which background failures are reported.
    """

    def __init__(self, directory: Path, send: Callable[[str, bytes], None], actor_id: str) -> None:
        self._directory, self._send = directory, send
        self._forwarded: set[Path] = set()
        self._job = Job(actor_id, "forwarding of strikes", self._reap_and_forward, FORWARD_RETRY_DELAY_S)

    def check_soon(self) -> None:
        """Look for processes that have died in a call, and forward their strikes, in the background."""
        self._job.run_in(0)

    def _reap_and_forward(self) -> float:
        with contextlib.suppress(FileNotFoundError):  # the directory is gone if the actor was stopped
            for pid, marker in read_markers(self._directory):
                reap_if_dead(self._directory, pid, marker)
            self.forward()
        return NEVER

    def forward(self) -> None:
        """Forward the strikes that are new, and that did not come from another node."""
        strikes = dict(read_strikes(self._directory))
        for path in sorted(strikes.keys() - self._forwarded):
            if not path.name.endswith(REMOTE_STRIKE_SUFFIX):
                self._send(f"{path.name}-{self._directory.name}{REMOTE_STRIKE_SUFFIX}", ENCODE(strikes[path]))
        self._forwarded = set(strikes)


class PoolWatchdog:
    """A job that kills any other process of the pool on this node whose call exceeds its time limit.

    The job starts at once, and runs until it is cancelled or the pool's directory is removed.

    Args:
        directory: the pool's shared-memory directory on this node.
        forward_strike: called with the file name and content of each new strike, to send it to the pool's other nodes;
            None for a single-node pool.
        actor_id: the pool's id, under which background failures are reported.
    """

    def __init__(
        self, directory: Path, forward_strike: Callable[[str, bytes], None] | None = None, actor_id: str = ""
    ) -> None:
        self._directory = directory
        self._forwarder = None if forward_strike is None else StrikeForwarder(directory, forward_strike, actor_id)
        self._interval_s = SINGLE_NODE_CHECK_INTERVAL_S if forward_strike is None else MULTI_NODE_CHECK_INTERVAL_S
        # By pid: the last marker seen, the seconds charged to it so far, and its process's waits for a CPU.
        self._running_calls: dict[int, tuple[CallMarker, float, CpuWaitClock]] = {}
        # The sum of all markers' counters changes with every call, which shows whether the pool is idle.
        self._counter_sum, self._last_activity_at = 0, monotonic()
        self._checked_at = monotonic()
        self.job = Job(actor_id, "pool watchdog", self._check, self._interval_s)
        self.job.run_in(self._interval_s)

    def _check(self) -> float:
        """Check the markers, and return the seconds until the next check."""
        # Files disappear when the pool stops or one of its processes exits, which is not a failure.
        with contextlib.suppress(FileNotFoundError):
            # Cap the elapsed time, because the whole host may have been paused.
            self._check_markers(min(monotonic() - self._checked_at, 2 * self._interval_s))
        self._checked_at = now = monotonic()
        if not self._directory.exists():
            return NEVER
        return IDLE_CHECK_INTERVAL_S if now > self._last_activity_at + POOL_IDLE_AFTER_S else self._interval_s

    def _check_markers(self, elapsed_s: float) -> None:
        """Charge the elapsed time to each call that is still running, and kill the processes that exceed the limit."""
        seen, self._running_calls = self._running_calls, {}
        markers = dict(read_markers(self._directory))
        counter_sum = sum(marker.number for marker in markers.values())
        if counter_sum != self._counter_sum or any(marker.stands for marker in markers.values()):
            self._counter_sum, self._last_activity_at = counter_sum, monotonic()
        elif monotonic() > self._last_activity_at + POOL_IDLE_AFTER_S:
            return
        for pid, marker in markers.items():
            if (
                not (marker.stands and marker.seconds)
                or reap_if_dead(self._directory, pid, marker)
                or not is_process_running(pid)
            ):
                continue
            last, seconds, cpu_wait = seen.get(pid, (None, 0.0, CpuWaitClock(pid)))
            # This call has started since the last check. Most finish before the next one, so do not read /proc yet.
            if last is None or last.number != marker.number:
                self._running_calls[pid] = marker, 0.0, CpuWaitClock(pid)
                continue
            # Do not charge the call for the time that its process spent waiting for a CPU.
            waited_before_ns = cpu_wait.total_ns
            waited = (cpu_wait.read_ns() - waited_before_ns) / 1e9
            seconds += 0.0 if marker.collects else max(0.0, elapsed_s - waited)
            self._running_calls[pid] = marker, seconds, cpu_wait
            if seconds >= marker.seconds:
                # Blame a nested call's member only if that same nested call was running at the previous check. If the
                # outer method calls it repeatedly in a loop, blame the outer member.
                record_strike(
                    self._directory,
                    pid,
                    marker if marker.inner == last.inner else marker._replace(inner=0),
                    2,
                    f"did not return within {marker.seconds:g} s",
                )
                self._forward_new_strikes()
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._forward_new_strikes()

    def _forward_new_strikes(self) -> None:
        if self._forwarder is not None:
            self._forwarder.forward()
