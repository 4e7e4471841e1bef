"""Ends the process of a stand-alone actor's leader that one call blocks, so that the next leader cancels that call.

Python cannot interrupt compiled code, and a method that is interrupted leaves its changes half done. A failover has
neither problem, because nothing that the call has done since its last ``await`` is in the log. Any process on the
leader's node can run these functions: they use only the markers and strikes of `watchdog`.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from rayrdma.framework.core.coroutines.named_calls import TASK_PREFIX
from rayrdma.framework.core.coroutines.protocol import ON_REQUEST
from rayrdma.framework.node.markers import (
    CallMarker,
    marker_text,
    read_marker,
    read_markers,
    record_strike,
    record_task_strike,
)
from rayrdma.system.process.omega import is_process_running

CANCELLED_ON_REQUEST = "blocked the actor until rayrdma cancel or cancel_call ended it"


class RunningCall(NamedTuple):
    """What a leader is executing."""

    pid: int
    marker: CallMarker

    @property
    def work(self) -> int | tuple[bytes, int]:
        """The task's number, or else the method and the checksum of its arguments. Every leader has the same."""
        return self.marker.task or (self.marker.method, self.marker.checksum)

    @property
    def ids(self) -> list[str]:
        """The ids by which an operator can end it, the preferred one first. Empty if it cannot be ended."""
        marker = self.marker
        call_id = marker.call_id.rstrip(b"\0").decode()
        if marker.task:
            return [call_id, f"{TASK_PREFIX}{marker.task}"]
        # The command itself would be refused. That ends a caller's call, but a message or a tick would come again.
        method = marker_text(marker.method)
        return [each for each in (call_id, method) if each] if method.isidentifier() else []


def find_running_call(directory: Path) -> RunningCall | None:
    """Return what the leader is executing, if it runs on this node."""
    with contextlib.suppress(FileNotFoundError):  # the directory is gone if the actor was stopped
        for pid, marker in (*read_markers(directory), (os.getpid(), read_marker(directory, os.getpid()))):
            if marker is not None and marker.is_stand_alone_attempt and is_process_running(pid):
                return RunningCall(pid, marker)
    return None


def end_running_call(directory: Path, call: RunningCall, call_id: str, forward: Callable[[], None] | None) -> None:
    """Record that a call must not run again, and kill its process. Do nothing if it has made progress.

    The call may still end between the check and the kill. Only `has_died_in` tells afterwards whether it did.

    Args:
        call_id: the one of `RunningCall.ids` that the operator has named.
        forward: sends this node's new strikes to the actor's other nodes, if there are any.
    """
    pid, marker = call
    if read_marker(directory, pid) != marker or not is_process_running(pid):
        return
    if marker.task:
        record_task_strike(directory, pid, marker, 2, ON_REQUEST, call_id)
    else:
        record_strike(directory, pid, marker, 2, CANCELLED_ON_REQUEST)
    if forward is not None:
        forward()
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)
