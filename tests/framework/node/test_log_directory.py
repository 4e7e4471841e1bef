"""The folder of a log does not outlive Ray, also if Ray ended before the folder was made."""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from rayrdma.framework.core.consensus.entries import MemorySet
from rayrdma.framework.node.dialing import LocalDialer
from rayrdma.framework.node.log_directory import LogDirectory
from rayrdma.framework.node.segments import MachineShare
from rayrdma.framework.spec.actor_spec import ActorSpec
from rayrdma.framework.spec.limits import shape_for
from rayrdma.model.errors import EnvironmentProblem
from rayrdma.system.process.omega import is_process_running
from rayrdma.transports.local_socket import LocalSocket
from tests.leftovers import wait_for, wait_until_gone


def test_a_folder_made_after_ray_has_ended_is_removed() -> None:
    ended = subprocess.Popen([sys.executable, "-S", "-c", ""])
    ended.wait()
    folder = LogDirectory(f"rayrdma-{secrets.token_hex(8)}")
    with contextlib.suppress(FileNotFoundError):  # it may be gone while it is being made
        folder.create(shape_for(1), max_processes=1, owner_pid=ended.pid)
    wait_until_gone(lambda: [folder.path] if folder.path.exists() else [])


def test_the_next_object_of_a_name_does_not_find_the_memories_of_the_last_one() -> None:
    """Who stops an object while its machine is busy may leave them there for a while."""
    one, next_one = (
        ActorSpec("Tally", {}, b"", replicas=3, memories=3, shape=shape_for(1), machines=("here",)) for _ in range(2)
    )
    assert one.shared_memory_name("tally", "here") == one.shared_memory_name("tally", "here")
    assert one.shared_memory_name("tally", "here") != next_one.shared_memory_name("tally", "here")


def test_nobody_connects_to_a_process_that_stands_still(tmp_path: Path) -> None:
    folder = LogDirectory(str(tmp_path))
    folder.membership.ids = range(1)
    socket = LocalSocket(folder.membership.socket_path(0), first=1)
    with subprocess.Popen(["sleep", "60"]) as process:
        (tmp_path / "0.pid").write_text(str(process.pid))
        LocalDialer(folder).connect(0).close()
        os.kill(process.pid, signal.SIGSTOP)
        wait_for(lambda: not is_process_running(process.pid), "it to stop")
        with pytest.raises(ProcessLookupError, match="process 0 has exited or is paused"):
            LocalDialer(folder).connect(0)
        process.kill()
    socket.close()


def test_no_process_of_a_machine_that_is_left_reaches_the_new_memories(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another machine has its number by then. It tries as soon as the folder names those memories."""
    folder = LogDirectory(f"rayrdma-{secrets.token_hex(8)}")
    folder.create(shape_for(1), max_processes=2, owner_pid=os.getpid())
    here, there = MachineShare("here", 0, (0,), (0, 2), ""), MachineShare("there", 1, (1,), (0, 2), "")
    folder.add_memory_set((here,), here)
    folder.segments.activate(MemorySet(0, (0,)))
    take, tried = folder.add_memory_set, []

    def take_and_try(*told: Any) -> None:
        take(*told)
        with pytest.raises(EnvironmentProblem, match="has moved off this node"):
            folder.reload().locate_memory(1)
        tried.append(folder.reload().membership.ids)

    monkeypatch.setattr(folder, "add_memory_set", take_and_try)
    try:
        folder.vacate((there,), MemorySet(5, (1,)))
        assert (tried, folder.reload().segments.shares, folder.segments.local([0])) == ([range(0)], (there,), [])
    finally:
        folder.remove()
