"""Finds what a run left behind: processes by a mark in their environment, files in shared memory."""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

from rayrdma.system.linux_constants import CLOCK_BOOTTIME

MARK = "RAYRDMA_TEST"
"""An environment variable; what a marked process starts inherits it. It also stands in the name of the folder that
Ray keeps its logs in, for some of Ray's processes overwrite their environment."""

SHARED_MEMORY = Path("/dev/shm")
RAYS_OWN = ("ray::IDLE", "ray::DashboardAgent", "ray::RuntimeEnvAgent")
PATIENCE = 240.0 if "RAYRDMA_GUEST" in os.environ else 60.0


def wait_for(condition: Callable[[], Any], what: str, seconds: float = PATIENCE) -> Any:
    """What ``condition`` returns as soon as that is true of anything."""
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < deadline, f"waited {seconds:g} s for {what}"
        time.sleep(0.05)
    return found


def wait_until_gone(find: Callable[[], Collection[Any]]) -> None:
    """Wait until ``find`` finds nothing any more."""
    deadline = time.monotonic() + PATIENCE
    while found := find():
        assert time.monotonic() < deadline, f"still there after {PATIENCE:g} s: {found}"
        time.sleep(0.05)


def runs(pid: int) -> bool:
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


def processes(mark: str) -> dict[int, str]:
    """The live processes with this mark, this one apart, and how they were called."""
    return {pid: command for pid, command in _commands().items() if _is_marked(pid, mark)}


def actors(mark: str) -> dict[int, str]:
    """Those that hold an actor of ours."""
    return {
        pid: command
        for pid, command in _commands().items()
        if command.startswith("ray::") and not command.startswith(RAYS_OWN) and _is_marked(pid, mark)
    }


def describe_ray(mark: str) -> str:
    """Return the state of each process of a private Ray, and the last lines that it and the raylet have logged.

    If a task never starts, this shows whether the raylet started a worker for it or chose one that was already idle.
    """
    lines = []
    logs = [*Path("/tmp").glob(f"rr-{mark}-*/*/session_latest/logs/*")]
    uptime_s = time.clock_gettime(CLOCK_BOOTTIME)
    for pid, command in {os.getpid(): "driver", **processes(mark)}.items():
        with contextlib.suppress(OSError):  # the process has just exited
            state, *fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            age_s = uptime_s - int(fields[18]) / os.sysconf("SC_CLK_TCK")
            lines.append(f"process {pid}, state {state}, started {age_s:.0f} s ago: {command[:100]!r}")
            lines += [line for log in logs if log.name.endswith(f"_{pid}.log") for line in _last_entries(log, 5)]
    lines += ["raylet.out:", *(line for log in logs if log.name == "raylet.out" for line in _last_entries(log, 30))]
    return "\n".join([f"it is now {time.strftime('%H:%M:%S')}", *lines])


def _last_entries(log: Path, count: int) -> list[str]:
    """Return the first line of each of the last entries in one of Ray's logs, without its periodic statistics."""
    lines = log.read_text(errors="replace").splitlines()
    return [f"    {line[:240]}" for line in lines if re.match(r"\[\d", line) and "[state-dump]" not in line][-count:]


def _is_marked(pid: int, mark: str) -> bool:
    with contextlib.suppress(OSError):
        inherited = f"{MARK}={mark}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
        if inherited or any(f"/rr-{mark}-" in os.readlink(file) for file in Path(f"/proc/{pid}/fd").iterdir()):
            return pid != os.getpid() and runs(pid)
    return False


def shared_files(mark: str) -> set[str]:
    """The folders of our runs in shared memory.

    Others may be at work on this machine. A folder is theirs while its reaper, which has it among its arguments,
    lives and has not this mark.
    """
    marked = processes(mark)
    others = {pid: command for pid, command in _commands().items() if pid not in marked}
    folders = SHARED_MEMORY.glob("rayrdma-*")
    return {folder.name for folder in folders if not any(str(folder) in command for command in others.values())}


def _commands() -> dict[int, str]:
    found = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            command = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ")
            found[pid] = command.decode(errors="replace").strip()
    return found
