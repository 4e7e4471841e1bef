"""Folders in shared memory that do not outlive those who use them.

Each folder has an owner, a process, and a sweeper that removes the folder when the owner ends. When a container ends,
the sweeper is killed too, while /dev/shm may stay, as an ``emptyDir`` of Kubernetes does. So whoever claims a folder
first removes those beside it that were abandoned.

Process numbers can not tell which ones these are: they repeat in the next container, and mean nothing in another one
of the same pod. File locks can, for the kernel ends them with their holders, and all containers see them.

This file is also the sweeper's program, so it imports only the standard library.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import select
import shutil
import subprocess
import sys
from pathlib import Path

OWNER = "owner"
"""The file that names a folder's owner. A folder without one is being made, or is of a release that took no lock."""
PIDFD_OPEN = 434
"""The number of this system call, for which conda's Python has no function."""


def make_swept(folder: Path, until: int) -> None:
    """Make a private folder that is removed when the process ``until`` ends."""
    folder.mkdir(mode=0o700)
    lock = claim(folder, until)
    try:
        subprocess.run(  # this returns at once, and leaves the sweeper behind with the lock
            [sys.executable, "-S", "-I", __file__, str(folder), str(until)],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            pass_fds=[lock], start_new_session=True, check=True,
        )  # fmt: skip
    finally:
        os.close(lock)


def claim(folder: Path, owner: int) -> int:
    """Give a new folder an owner, and remove the abandoned folders beside it.

    Returns:
        The descriptor of a lock. As long as any process has it open, the folder is not abandoned.
    """
    for other in folder.parent.glob("rayrdma-*"):
        with contextlib.suppress(OSError, ValueError):  # it is in use, has no owner, or somebody else removes it
            _remove_if_abandoned(other)
    lock = os.open(folder, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_SH)
    (folder / OWNER).write_text(f"{owner} {_start_time(owner)}")
    return lock


def _remove_if_abandoned(folder: Path) -> None:
    """Where the sweeper alone was killed, the folder's owner lives, or those who use it hold a ``*.lock`` there."""
    if folder.lstat().st_uid != os.geteuid() or _owner_lives(folder):
        return
    with contextlib.ExitStack() as held:
        for path in folder, *folder.glob("*.lock"):
            lock = os.open(path, os.O_RDONLY | os.O_NOFOLLOW)
            held.callback(os.close, lock)
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(folder)


def _owner_lives(folder: Path) -> bool:
    """Whether the owner lives, as far as this container sees it."""
    owner, _, started = (folder / OWNER).read_text().partition(" ")
    return _start_time(int(owner)) == started != ""


def _start_time(pid: int) -> str:
    """What tells a process from earlier ones with its number; empty if it has ended."""
    try:
        state, *fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return "" if state in b"ZX" else fields[18].decode()


def _sweep(folder: Path, owner: int) -> None:
    """Remove the folder when its owner has ended, or return when somebody else has removed it."""
    started, ended = _start_time(owner), select.poll()
    # Linux before 5.3 lacks the call, and a container may forbid it. Then the end is noticed up to a second later.
    if (descriptor := ctypes.CDLL(None).syscall(PIDFD_OPEN, owner, 0)) >= 0:
        ended.register(descriptor, select.POLLIN)
    while started and _start_time(owner) == started and folder.exists():
        ended.poll(1000)
    while folder.exists():  # those who are still writing there may add a file
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    if os.fork():  # The sweeper is nobody's child, for a worker of Ray kills its children when it ends.
        os._exit(0)
    _sweep(Path(sys.argv[1]), int(sys.argv[2]))
